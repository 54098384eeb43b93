//! Replica sets of real processes: one broker with three copies. Start reading at `fixture.rs`.

mod access;
mod addresses;
mod bridges;
mod clients;
mod clocks;
mod conversion;
mod damage;
mod deployment;
mod disks;
mod failover;
mod fixture;
mod healing;
mod lost_writes;
mod readiness;
mod refusals;
mod relays;
mod restores;
mod secrets;
mod settings;
mod take_over;
mod upgrade;
mod uploads;
