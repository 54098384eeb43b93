//! Integration tests of the journal on a simulated disk.
#![cfg(feature = "sim")]

mod checkpoints;
mod compaction;
mod contract;
mod crash_points;
mod faults;
mod file_damage;
mod fixture;
mod full_disk;
mod pages;
mod pre_writing;
mod recovery;
mod repair;
mod small;
mod transactions;
