//! Replica sets of real processes: one broker with three copies. Start reading at `fixture.rs`.

mod bridges;
mod clients;
mod conversion;
mod fixture;
mod healing;
mod refusals;
mod take_over;
