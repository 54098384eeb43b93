//! The suite that gives Artemis a generated `broker.xml`, and Packhorse its import.
//!
//! In the names of a script, `@` stands for the script's own name, so that a batch can share one file.

mod configuration;
mod coverage;
mod explanations;
mod model;
mod review;
mod traffic;
mod xml;

use std::fs;

use fastrand::Rng;
use serde_json::Value as Json;

use self::configuration::Configuration;
use self::xml::BrokerXml;
use crate::differential::Suite;
use crate::differential::import::{Batch, Importer};
use crate::differential::script::Script;

pub(in crate::differential) const SUITE: Suite = Suite {
    name: "artemis-import",
    peer_environment: &[("JDK_JAVA_OPTIONS", "-XX:TieredStopAtLevel=1")],
    broker_environment: &[],
    generate,
    importer: Some(&Importer {
        install,
        review: review::review,
        coverage: coverage::coverage,
    }),
    ..super::SUITE
};

fn generate(seed: u64) -> Script {
    let mut rng = Rng::with_seed(seed);
    let configuration = Configuration::draw(&mut rng);
    let traffic = traffic::draw(&mut rng, &configuration);

    let mut steps = [configuration.steps, traffic].concat();
    for fields in steps.iter_mut().filter_map(Json::as_object_mut) {
        fields.retain(|_, value| !value.is_null() && *value != false);
    }
    Script::new(steps)
}

fn install(batch: Batch<'_>) -> Result<Vec<Vec<String>>, String> {
    let xml = BrokerXml::new(&batch.installations);
    let original = batch.directory.join("broker.xml");
    fs::write(&original, xml.text())
        .map_err(|error| format!("cannot write {}: {error}", original.display()))?;

    let report = batch.translate(&original)?;
    if !report.contains("<security-settings>") {
        return Err(format!(
            "the import must report <security-settings>, got: {report}"
        ));
    }

    let translated = batch.directory.join("packhorse.toml");
    batch
        .ours
        .reset(vec![("PACKHORSE_CONFIG", translated.display().to_string())])?;
    batch.import_definitions()?;
    batch
        .peer
        .reset(vec![("ARTEMIS_BROKER_XML", original.display().to_string())])?;

    Ok(xml.split_report(&report))
}

fn pick<T: Copy>(rng: &mut Rng, items: &[T]) -> T {
    items[rng.usize(..items.len())]
}
