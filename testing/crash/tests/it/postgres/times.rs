//! Stored times across a take-over.

use super::Site;
use crate::times::{SLOW_START, assert_not_early, send_delayed};
use packhorse_crash::harness::pause;
use rustix::process::Signal;

#[test]
#[ignore = "needs PostgreSQL"]
fn a_delay_does_not_end_early_however_long_the_standby_has_waited() {
    let site = Site::new();
    let [holder, standby] = site.pair();
    pause(SLOW_START);
    let not_before = send_delayed(holder.amqp());
    holder.signal(Signal::TERM);
    standby.await_state("ready");
    assert_not_early(standby.amqp(), not_before);
}
