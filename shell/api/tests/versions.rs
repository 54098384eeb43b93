//! A node reads the answers of older and newer nodes.

use packhorse_api::messages::ExportError;
use packhorse_api::operations::{Operation, OperationKind, OperationState};
use packhorse_api::{Response, to_json};
use serde_json::json;

#[test]
fn unknown_fields_are_ignored_and_unknown_keywords_are_kept() {
    let operation = json!({
        "id": "1",
        "kind": "compact",
        "queue": "q",
        "user": "u",
        "state": "done",
        "total": 1,
        "scanned": 1,
        "messages": 1,
        "skipped": 0,
        "elapsed_ms": 2,
        "node": "other",
    });

    let operation = Operation::from_json(&operation).unwrap();
    assert!(
        operation.state == OperationState::Done
            && operation.kind == OperationKind::Unknown("compact".into())
    );
    assert_eq!(to_json(&operation.kind), "compact");
}

#[test]
fn only_the_last_line_of_an_incomplete_export_is_an_error() {
    let line = to_json(&ExportError {
        export_error: "damaged".into(),
    })
    .to_string();
    assert_eq!(ExportError::parse(&line).unwrap().export_error, "damaged");
    assert!(ExportError::parse(r#"{"body":{"export_error":"text"}}"#).is_none());
}
