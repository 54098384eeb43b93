//! Tests against a real PostgreSQL server.

mod blocks;
mod catalog;
mod contract;
mod fence;
mod fixture;
mod moved;
mod node;
mod overlap;
mod pages;
mod sample;
mod shared_database;
mod tables;
mod times;
mod undo;
