//! The settings of metrics and traces, and the survey of queues that metrics and the console share.

use crate::api::{App, refusal};
use crate::messages::retention::space::RetentionUsage;
use crate::problem::Problem;
use crate::{ProcessStatus, TraceCollector};
use packhorse_broker::{Command, QueueFilter, Reply, Survey, SurveyQuery};

/// What the server observes besides the broker's status.
pub struct Monitoring {
    /// Maximum number of queues with series of their own in `/metrics`.
    pub max_queues: usize,
    /// Where spans are sent.
    pub collector: Option<TraceCollector>,
    /// Measures the resources of the process.
    pub process: fn() -> ProcessStatus,
}

impl Default for Monitoring {
    fn default() -> Monitoring {
        Monitoring {
            max_queues: 200,
            collector: None,
            process: ProcessStatus::default,
        }
    }
}

/// Ranks the queues of all shards. The caller must be entitled to see every queue.
pub(crate) async fn survey(app: &App, query: SurveyQuery) -> Result<Survey, Problem> {
    let mut survey = Survey::default();
    for reply in app.ask_each(Command::Survey(query.clone())).await? {
        let Reply::Survey(part) = reply else {
            return Err(refusal(reply));
        };
        survey.merge(*part, &query);
    }

    let usage = match &query.filter {
        QueueFilter::Named(name) if query.skips_others => RetentionUsage::of_name(app, name).await,
        _ => RetentionUsage::of_all(app).await,
    };
    if let Some(usage) = usage {
        usage.add_to_survey(&mut survey);
    }
    Ok(survey)
}
