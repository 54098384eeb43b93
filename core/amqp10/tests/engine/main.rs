//! Tests of the engine's public interface: the rules of the standard, each citing its section,
//! twelve scripted frame sequences, and two engines connected by a pipe.

mod connection;
mod corpus;
mod deliveries;
mod flow;
mod hostile;
mod kit;
mod links;
mod pipe;
mod random;
mod sequences;
mod session;
mod transactions;
mod vectors;
mod world;
