//! The import of definitions. A document is applied only after a preview of that very text.

use super::{Action, Input, Kind};
use crate::console::form::Fields;
use crate::console::format::Number;
use crate::console::visit::Visit;
use crate::problem::Problem;
use crate::routes;
use packhorse_api::definitions::Imported;
use packhorse_model::DuplicateId;

pub(super) const IMPORT: &str = "import-definitions";
/// Maximum lines in each list of a preview.
pub(super) const LINES: usize = 200;

pub(super) struct Preview {
    pub(super) changes: Imported,
    /// The digest of the document, which the next form sends back.
    pub(super) digest: String,
}

pub(super) fn import() -> Action {
    Action {
        title: "Import definitions".into(),
        consequence:
            "An import creates what is missing, updates what differs, and deletes nothing.".into(),
        button: "Preview",
        inputs: vec![
            Input::named("document", "Definitions", Kind::Document)
                .required()
                .hint("TOML, as an export has it."),
        ],
        back: "/console/settings".into(),
        ..Action::new(routes::import_definitions())
    }
}

/// Applies a document that was previewed, and previews any other. Returns whether it was applied,
/// and its changes.
pub(super) async fn submit(visit: &Visit, form: &Fields) -> Result<(bool, Preview), Problem> {
    let document = form.get("document").replace("\r\n", "\n");
    let digest = format!(
        "{:x}",
        u128::from_be_bytes(DuplicateId::of(document.as_bytes()).0)
    );
    let applies = form.get("previewed") == digest;

    let request = routes::import_definitions()
        .query("wait", "2000")
        .query("dry_run", if applies { "false" } else { "true" })
        .toml(document);
    let changes = visit.get(request).await?;
    Ok((applies, Preview { changes, digest }))
}

impl Preview {
    pub(super) fn summary(&self) -> String {
        let created = (self.changes.created.len() as u64).grouped();
        let updated = (self.changes.updated.len() as u64).grouped();
        let unchanged = self.changes.unchanged.grouped();
        format!("{created} new, {updated} changed, {unchanged} unchanged")
    }
}
