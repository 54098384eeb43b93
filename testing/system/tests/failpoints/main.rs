//! Tests of a `packhorse` binary that was built with its feature `failpoints`. Run them with
//! `cargo xtask test failpoints`. This crate is internal and offers no stable interface.

#[path = "../it/common/mod.rs"]
#[expect(dead_code, reason = "the tests in `it` use the rest")]
mod common;
#[path = "../it/replica_sets/fixture.rs"]
#[expect(dead_code, reason = "the tests in `it` use the rest")]
mod fixture;
mod replica_sets;
