//! Scenarios against a real broker process: crashes, damaged storage and misbehaving clients.

mod bad_input;
mod branch_states;
mod branches;
mod clients;
mod cuts;
mod damage;
mod data_directory;
mod failover;
mod file_systems;
mod full_disk;
mod hostile;
mod kills;
mod nodes;
mod poison;
mod postgres;
mod power;
mod process;
mod replicas;
mod stop;
mod storage;
mod times;
mod transform;
