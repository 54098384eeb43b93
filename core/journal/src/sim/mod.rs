//! A simulated disk and the journal running on it, driven by one seed and virtual time. Enabled by
//! the `sim` feature, for tests and simulations.

mod corrupt;
mod crash_points;
mod disk;
mod injection;
mod model;
mod upgrade;
mod workloads;
mod world;

pub use corrupt::{DAMAGE_KINDS, Outcomes, corrupt, crash_salvages};
pub use crash_points::backups::back_up_under_load;
pub use crash_points::{Points, Tally, WorkloadDriver, crash_everywhere, crash_everywhere_on};
pub use disk::{CrashMode, SimDisk, SimFault, When};
pub use injection::{Effect, FaultHit, InjectedFault, Verb};
pub use upgrade::crash_upgrades;
pub use workloads::{Workload, workloads};
pub use world::{Sim, SimStore};
