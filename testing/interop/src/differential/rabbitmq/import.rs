//! The suite that gives RabbitMQ a `definitions.json`, and Packhorse its import.
//!
//! Each script has its own virtual host and users, so its names need no prefix.

mod application;
mod coverage;
mod definitions;
mod names;
mod policies;
mod review;
mod rights;

use std::path::Path;

pub(super) use self::review::{accepts_a_missing_type, hides_a_name};
use super::super::Suite;
use super::super::import::Importer;
use super::super::script::Script;
use crate::client::Recipe;
use crate::install::{self, Missing};

pub(in crate::differential) const SUITE: Suite = Suite {
    name: "rabbitmq-import",
    peer_environment: &[("RABBITMQ_QUEUE", "classic"), ("RABBITMQ_PLUGINS", "true")],
    broker_environment: &[
        ("PACKHORSE_AUTH__ADMIN_USER", "guest"),
        ("PACKHORSE_AUTH__ADMIN_PASSWORD", "guest"),
    ],
    install_client,
    generate,
    importer: Some(&Importer {
        install: definitions::install,
        review: review::review,
        coverage: coverage::coverage,
    }),
    ..super::SUITE
};

fn install_client(cache: &Path, sources: &Path) -> Result<Recipe, Missing> {
    let mut recipe = install::differential_pika(cache, sources)?;
    recipe.arguments.push("--own-hosts".into());
    Ok(recipe)
}

fn generate(seed: u64) -> Script {
    match seed % 5 {
        0 | 1 => policies::generate(seed),
        2 | 3 => rights::generate(seed),
        _ => application::generate(seed),
    }
}
