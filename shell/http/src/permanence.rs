//! Whether an operator's purge or deletion can be undone.

use crate::api::App;
use crate::bounds::Bounds;
use crate::problem::Problem;
use crate::request::Parameters;
use packhorse_broker::Command;

#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[derive(Clone, Copy, Default)]
pub(crate) struct Permanence {
    /// Keep nothing for a restore, a replay or a trace.
    #[cfg_attr(test, param(required = false))]
    permanent: bool,
}

impl Permanence {
    pub(crate) const PARAMETER: &str = "permanent";

    /// Removes the parameter from a query.
    pub(crate) fn take(query: &mut Parameters) -> Result<Permanence, Problem> {
        let permanent = query.split_off(Self::PARAMETER).flag(Self::PARAMETER)?;
        Ok(Permanence { permanent })
    }

    /// Marks a removal as an operator's.
    pub(crate) fn apply(self, app: &App, removal: Command, bounds: &Bounds) -> Command {
        // A gateway that is embedded without the runtime gets only the plain queue commands.
        if app.node.accounts().is_none() {
            return removal;
        }
        Command::ByOperator {
            command: Box::new(removal),
            is_permanent: self.permanent,
            limits: bounds.limits.clone(),
        }
    }
}
