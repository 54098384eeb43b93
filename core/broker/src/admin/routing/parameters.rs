//! Commands about global parameters, whose records in the catalog hold their JSON.

use super::{Prepared, conflict, invalid, missing};
use packhorse_catalog::{Command, Condition, Disposal, Kind};
use packhorse_engine::command::{GlobalParameter, RoutingReply};
use packhorse_engine::context::Context;
use packhorse_engine::topology::RouteChange;

const MAX_PARAMETERS: u32 = 256;

fn decode(name: &str, value: &[u8]) -> GlobalParameter {
    GlobalParameter {
        name: name.into(),
        json: String::from_utf8_lossy(value).into(),
    }
}

pub(super) fn list(cx: &Context) -> Vec<GlobalParameter> {
    let records = cx.catalog.state().list(Kind::Parameter, "");
    records
        .map(|(name, record)| decode(name, &record.value))
        .collect()
}

pub(super) fn check_capacity(cx: &Context, additions: usize) -> Result<(), String> {
    let count = cx.catalog.list(Kind::Parameter, "").count();
    if additions > (MAX_PARAMETERS as usize).saturating_sub(count) {
        return Err(format!(
            "there can be at most {MAX_PARAMETERS} global parameters"
        ));
    }
    Ok(())
}

pub(super) fn put(cx: &Context, parameter: GlobalParameter) -> Prepared {
    parameter
        .check()
        .map_err(|why| invalid("invalid-argument", why))?;

    let name = &parameter.name;
    let is_new = cx.catalog.get(Kind::Parameter, name).is_none();
    let mut command = Command::new().require(cx.catalog.unchanged(Kind::Parameter, name));
    if is_new {
        check_capacity(cx, 1)
            .map_err(|why| conflict("parameter-limit", format!("cannot add {name:?}: {why}")))?;
        command = command.require(Condition::FewerThan {
            kind: Kind::Parameter,
            prefix: String::new(),
            limit: MAX_PARAMETERS,
        });
    }

    let command = command.put(Kind::Parameter, name, parameter.json.clone());
    Ok((
        RouteChange::Command(command),
        RoutingReply::Parameter(parameter, is_new),
    ))
}

pub(super) fn delete(cx: &Context, name: &str) -> Prepared {
    let Some(value) = cx.catalog.value(Kind::Parameter, name) else {
        let detail = format!("there is no global parameter {name:?}");
        return Err(missing("parameter-not-found", detail));
    };

    let command = Command::new()
        .require(cx.catalog.unchanged(Kind::Parameter, name))
        .delete(Kind::Parameter, name, Disposal::Discard);
    let is_new = false;
    Ok((
        RouteChange::Command(command),
        RoutingReply::Parameter(decode(name, value), is_new),
    ))
}
