//! Integration tests of the queue.

mod browse;
mod copies;
mod cost;
mod dispatch_model;
mod lanes;
mod matching;
mod model;
mod outcomes;
mod poison;
mod rig;
mod scenarios;
mod states;
mod timers;
mod transactions;
