//! The names that earlier releases have for items of this module.

use super::{FaultHit, InjectedFault, SimDisk};

/// See [`WorkloadDriver`](super::WorkloadDriver).
#[deprecated(note = "use `WorkloadDriver`")]
pub type Player = super::WorkloadDriver;

/// See [`InjectedFault`](super::InjectedFault).
#[deprecated(note = "use `InjectedFault`")]
pub type Trouble = super::InjectedFault;

/// See [`FaultHit`](super::FaultHit).
#[deprecated(note = "use `FaultHit`")]
pub type Struck = super::FaultHit;

impl SimDisk {
    /// See [`Self::inject_fault`].
    #[deprecated(note = "use `inject_fault`")]
    pub fn plant_trouble(&mut self, fault: InjectedFault) {
        self.inject_fault(fault);
    }

    /// See [`Self::take_fault_hits`].
    #[deprecated(note = "use `take_fault_hits`")]
    pub fn take_struck(&mut self, out: &mut Vec<FaultHit>) {
        self.take_fault_hits(out);
    }
}
