//! Tests a coordinator with simulated queues and a simulated store: named scenarios, and random
//! histories checked against a model and the log.

mod model;
mod rig;
mod rules;
mod scenarios;
mod sessions;
mod states;
