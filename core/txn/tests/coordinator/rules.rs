//! Rules that the fault scenarios do not cover: limits, remembered outcomes, timeouts, local
//! transactions, disk and store failures, and operator views.

use crate::rig::{A, B, InFlight, World, control, lose, world, xid};
use packhorse_model::{QueueId, ShardId, TxnId};
use packhorse_txn::state::{State, Verb};
use packhorse_txn::{
    Cause, Code, Input, Limit, NoWork, OperatorAction, Part, Record, Reply, Resolution, Scan, Work,
};

#[test]
fn a_timeout_never_affects_a_prepared_or_completing_transaction() {
    let mut world = world();
    let a = A;
    let x = xid(1);
    let y = xid(2);
    world.prepared(a, &x);
    world.working(a, &y);
    world.xa(a, &y, Verb::End);
    let prepare = world.ask(a, &y, Verb::Prepare, 0);
    world.settle();
    assert_eq!(world.coordinator.next_deadline(), None);
    world.advance_ms(10_000_000);
    world.pump();
    assert_eq!(world.code(prepare), Code::Ok);

    world.crash();
    assert_eq!(world.coordinator.next_deadline(), None);
    world.advance_ms(10_000_000);
    assert_eq!(world.recover(1), [x.clone(), y.clone()]);
    assert_eq!(world.xa(control(9, 0), &x, Verb::Commit), Code::Ok);
    assert_eq!(world.xa(control(9, 0), &y, Verb::Rollback), Code::Ok);
    assert!(world.recover(1).is_empty());
}

#[test]
fn an_operator_needs_a_name_a_reason_and_a_branch_in_doubt() {
    let mut world = world();
    let a = A;
    let x = xid(1);
    world.working(a, &x);
    assert_eq!(world.operate(&x, OperatorAction::Rollback), Code::Protocol);
    assert_eq!(
        world.operate(&xid(9), OperatorAction::Rollback),
        Code::NotThere
    );

    for (who, reason) in [("ann", " "), ("", "stuck")] {
        let to = world.to(a);
        let input = Input::Operate {
            to,
            xid: x.clone(),
            act: OperatorAction::Rollback,
            who: who.into(),
            reason: reason.into(),
        };
        world.handle(input);
        assert_eq!(world.code(to.question), Code::Invalid);
    }
    assert!(world.audits.is_empty());
}

#[test]
fn a_joined_branch_loses_one_of_its_connections() {
    let mut world = world();
    let a = A;
    let b = B;
    let x = xid(1);
    let (txn, _) = world.working(a, &x);
    world.xa(b, &x, Verb::Join);
    lose(&mut world, A);
    assert!(world.rolled_back(txn));

    world.work(b, txn, 1, 1);
    assert_eq!(world.refused, [NoWork::RolledBack(Cause::Lost)]);
    assert_eq!(world.xa(b, &x, Verb::End), Code::RolledBackCommunication);
    assert_eq!(
        world.xa(b, &x, Verb::Prepare),
        Code::RolledBackCommunication
    );
    assert!(world.parts.is_empty());

    // Losing only the control after its association has ended leaves the branch intact.
    world.working(a, &x);
    world.xa(a, &x, Verb::End);
    world.handle(Input::ControlLost { control: a });
    assert_eq!(world.xa(b, &x, Verb::Prepare), Code::Ok);
}

#[test]
fn a_deferred_connection_loss_does_not_affect_the_next_branch_with_that_xid() {
    let mut world = world();
    let a = A;
    let b = B;
    let x = xid(1);
    world.working(a, &x);
    world.xa(a, &x, Verb::End);
    let commit = world.ask(a, &x, Verb::CommitOnePhase, 0);
    let start = world.ask(b, &x, Verb::Start, 0);
    lose(&mut world, A);
    world.pump();

    assert_eq!(
        (world.code(commit), world.code(start)),
        (Code::Ok, Code::Ok)
    );
    assert_eq!(
        world.coordinator.branch(&x, world.ms).unwrap().state,
        State::Associated
    );
    assert_eq!(
        world.xa(b, &x, Verb::End),
        Code::Ok,
        "its own connection is there"
    );
}

#[test]
fn a_waiting_join_is_cancelled_when_its_connection_is_lost() {
    for whole_connection in [false, true] {
        let mut world = world();
        let a = A;
        let b = B;
        let x = xid(1);
        let lose_b = |world: &mut World| {
            if whole_connection {
                lose(world, B);
            } else {
                world.handle(Input::ControlLost { control: b });
            }
        };

        world.working(a, &x);
        world.xa(a, &x, Verb::End);
        let commit = world.ask(a, &x, Verb::CommitOnePhase, 0);
        let start = world.ask(b, &x, Verb::Start, 0);
        let other = world.ask(control(b.connection.0, 7), &x, Verb::Join, 0);
        lose_b(&mut world);
        world.pump();

        assert_eq!(world.code(commit), Code::Ok);
        assert!(
            !world.replies.contains_key(&start),
            "nobody is there to be answered"
        );
        assert_eq!(
            world.replies.contains_key(&other),
            !whole_connection,
            "another session of it is asked for"
        );
        assert_eq!(
            world.coordinator.stats(world.ms).branches,
            0,
            "no branch is left to a connection that is gone"
        );

        // Reusing an xid writes a record first, and a join waits for that record.
        let start = world.ask(a, &x, Verb::Start, 0);
        world.ask(b, &x, Verb::Join, 0);
        lose_b(&mut world);
        world.pump();
        assert_eq!(world.code(start), Code::Ok);
        assert_eq!(world.xa(a, &x, Verb::End), Code::Ok);
        assert_eq!(
            world.xa(a, &x, Verb::Prepare),
            Code::ReadOnly,
            "nobody else works in it"
        );
    }
}

#[test]
fn a_queue_is_deleted_during_a_transaction() {
    for prepare in [true, false] {
        let mut world = world();
        let a = A;
        let x = xid(1);
        let txn = if prepare {
            world.working(a, &x).0
        } else {
            world.declare(a)
        };
        if prepare {
            world.xa(a, &x, Verb::End);
        } else {
            world.work(a, txn, 1, 2);
            world.work(a, txn, 2, 1);
        }
        let question = if prepare {
            world.ask(a, &x, Verb::Prepare, 0)
        } else {
            world.discharge(a, txn, false, None)
        };

        world.flights.retain(|flight| {
            !matches!(
                flight,
                InFlight::Gather {
                    queue: QueueId(1),
                    ..
                }
            )
        });
        world.parts.remove(&(txn, QueueId(1)));
        world.settle();
        assert!(world.log.is_empty());

        let answer = packhorse_txn::Gathered::Gone;
        world.handle(Input::Gathered {
            txn,
            queue: QueueId(1),
            answer,
        });
        world.pump();
        assert_eq!(world.code(question), Code::RolledBackOther);
        assert!(world.log.is_empty());
    }
}

#[test]
fn a_queue_is_gone_when_a_prepared_branch_is_committed() {
    let mut world = world();
    let a = A;
    let x = xid(1);
    let (txn, ops) = world.prepared(a, &x);
    let question = world.ask(a, &x, Verb::Commit, 0);

    world.flights.retain(|flight| {
        !matches!(
            flight,
            InFlight::Gather {
                queue: QueueId(2),
                ..
            }
        )
    });
    world.handle(Input::Gathered {
        txn,
        queue: QueueId(2),
        answer: packhorse_txn::Gathered::Gone,
    });
    world.settle();

    // The log still has the part, because no record removed it. So check the record here instead of
    // through the rig's replay.
    let Some((_, Record::Heuristic { parts, who, .. })) = world.log.last() else {
        panic!(
            "a part is lost, so the branch ends mixed and stays until it is forgotten: {:?}",
            world.log.last()
        )
    };
    assert_eq!(
        (parts, who.as_str()),
        (&vec![(QueueId(1), ops[..2].to_vec())], "broker")
    );

    world.pump();
    assert_eq!(world.code(question), Code::HeuristicMixed);
    assert_eq!(
        world.coordinator.branch(&x, world.ms).unwrap().state,
        State::HeuristicMixed
    );
}

#[test]
fn a_failure_reported_too_late_changes_nothing() {
    let mut world = world();
    let a = A;
    let x = xid(1);
    let (txn, _) = world.working(a, &x);
    world.xa(a, &x, Verb::End);
    let question = world.ask(a, &x, Verb::Prepare, 0);
    world.settle();

    world.handle(Input::Failed {
        txn,
        cause: Cause::Full,
    });
    world.pump();
    world.handle(Input::Failed {
        txn,
        cause: Cause::Full,
    });

    assert_eq!(world.code(question), Code::Ok);
    assert_eq!(world.coordinator.branch(&x, world.ms).unwrap().cause, None);
    assert_eq!(world.xa(a, &x, Verb::Commit), Code::Ok);
}

#[test]
fn a_reused_xid_is_forgotten_durably_before_it_starts() {
    let mut world = world();
    let a = A;
    let x = xid(1);
    world.prepared(a, &x);
    assert_eq!(world.xa(a, &x, Verb::Commit), Code::Ok);

    let start = world.ask(a, &x, Verb::Start, 1_000);
    assert!(!world.replies.contains_key(&start));
    assert!(matches!(world.log.last(), Some((_, Record::Forget { .. }))));
    let end = world.ask(a, &x, Verb::End, 0);
    world.pump();
    assert_eq!((world.code(start), world.code(end)), (Code::Ok, Code::Ok));
    assert!(
        world.coordinator.next_deadline().is_some(),
        "its clock runs"
    );

    world.crash();
    // The crash loses the second branch's work, and the first branch's commit must not be reported
    // for it.
    assert_eq!(world.xa(a, &x, Verb::CommitOnePhase), Code::NotThere);
    assert_eq!(world.xa(a, &x, Verb::Commit), Code::NotThere);

    // An outcome that is too old to report may still be in the store.
    world.prepared(a, &xid(2));
    world.xa(a, &xid(2), Verb::Commit);
    world.advance_ms(700_000);
    assert_eq!(world.xa(a, &xid(2), Verb::Commit), Code::NotThere);
    let records = world.log.len();
    assert_eq!(world.xa(a, &xid(2), Verb::Start), Code::Ok);
    assert_eq!(world.log.len(), records + 1);
}

#[test]
fn remembered_outcomes_are_bounded_by_count() {
    let mut world = World::new(|config| config.memory_max = 2);
    let a = A;
    for n in 1..=3 {
        world.prepared(a, &xid(n));
        world.xa(a, &xid(n), Verb::Commit);
    }

    let codes: Vec<Code> = (1..=3)
        .map(|n| world.xa(a, &xid(n), Verb::Commit))
        .collect();
    assert_eq!(codes, [Code::NotThere, Code::Ok, Code::Ok]);
    assert_eq!(world.coordinator.stats(world.ms).remembered, 2);
}

#[test]
fn a_full_disk_makes_a_commit_retry_and_nothing_else() {
    let mut world = world();
    let a = A;
    world.prepared(a, &xid(1));
    world.prepared(a, &xid(2));

    world.handle(Input::Space { full: true });
    assert_eq!(world.xa(a, &xid(1), Verb::Commit), Code::Retry);
    assert_eq!(world.recover(5), [xid(1), xid(2)]);
    let rollback = world.ask(a, &xid(2), Verb::Rollback, 0);
    assert!(!world.replies.contains_key(&rollback), "it waits for room");

    world.handle(Input::Space { full: false });
    world.pump();
    assert_eq!(world.code(rollback), Code::Ok);
    assert_eq!(world.xa(a, &xid(1), Verb::Commit), Code::Ok);
}

#[test]
fn a_failed_store_leaves_outcomes_unknown() {
    let mut world = world();
    let a = A;
    let x = xid(1);
    world.working(a, &x);
    world.xa(a, &x, Verb::End);
    let commit = world.ask(a, &x, Verb::CommitOnePhase, 0);
    let rollback = world.ask(a, &x, Verb::Rollback, 0);

    let b = B;
    let txn = world.declare(b);
    world.work(b, txn, 1, 1);
    let local = world.discharge(b, txn, false, None);
    world.settle();

    world.handle(Input::StoreFailed);
    for question in [commit, rollback, local] {
        assert_eq!(world.code(question), Code::ResourceFailure);
    }

    world.flush(9);
    assert!(
        world.applied.is_empty(),
        "nothing is told to anybody any more"
    );
    let later = world.ask(a, &x, Verb::Rollback, 0);
    assert_eq!(world.code(later), Code::ResourceFailure);
}

#[test]
fn recover_takes_flags_and_cursors() {
    let mut world = world();
    let a = A;
    for n in 1..=3 {
        world.prepared(a, &xid(n));
    }

    let ask = |world: &mut World, scan: Scan| {
        let to = world.to(a);
        world.handle(Input::Recover { to, scan, max: 2 });
        match &world.replies[&to.question] {
            Reply::Xids(page) => Ok((page.xids.clone(), page.more)),
            reply => Err(reply.code()),
        }
    };

    let start = 0x0100_0000;
    let end = 0x0080_0000;
    assert_eq!(
        ask(&mut world, Scan::Flags(0)),
        Err(Code::Invalid),
        "no scan is open"
    );
    assert_eq!(ask(&mut world, Scan::Flags(start | 1)), Err(Code::Invalid));

    assert_eq!(
        ask(&mut world, Scan::Flags(start)),
        Ok((vec![xid(1), xid(2)], true))
    );
    assert_eq!(ask(&mut world, Scan::Flags(0)), Ok((vec![xid(3)], false)));
    assert_eq!(ask(&mut world, Scan::Flags(0)), Ok((vec![], false)));
    assert_eq!(ask(&mut world, Scan::Flags(end)), Ok((vec![], false)));
    assert_eq!(ask(&mut world, Scan::Flags(0)), Err(Code::Invalid));

    assert_eq!(
        ask(&mut world, Scan::Flags(start | end)),
        Ok((vec![xid(1), xid(2)], true))
    );
    assert_eq!(ask(&mut world, Scan::Flags(end)), Err(Code::Invalid));

    assert_eq!(
        ask(&mut world, Scan::After(None)),
        Ok((vec![xid(1), xid(2)], true))
    );
    assert_eq!(
        ask(&mut world, Scan::After(Some(xid(2)))),
        Ok((vec![xid(3)], false))
    );
}

#[test]
fn limit_errors_name_the_exceeded_limit() {
    let mut world = World::new(|config| {
        config.open_per_connection_max = 2;
        config.branches_max = 3;
        config.staged_bytes_max = 30;
        config.waiting_max = 1;
    });
    let a = A;
    let b = B;
    let c = control(3, 0);
    let text = |world: &World, question: u32| match &world.replies[&question] {
        Reply::Refused(refusal) => refusal.to_string(),
        reply => format!("{reply:?}"),
    };

    world.declare(a);
    let local = world.declare(a);
    let to = world.to(a);
    world.handle(Input::Declare {
        to,
        client: "test".into(),
    });
    let open = "open transactions per connection: 3 exceeds the limit of 2; commit or roll back one of them first";
    assert_eq!(text(&world, to.question), open);

    let question = world.ask(a, &xid(1), Verb::Start, 0);
    assert_eq!(
        (text(&world, question).as_str(), world.code(question)),
        (open, Code::ResourceError)
    );

    // Staged bytes: the transaction is undone, and its commit reports the cause.
    world.work(a, local, 1, 3);
    world.work(a, local, 1, 1);
    let [NoWork::Limit(refusal)] = &world.refused[..] else {
        panic!(
            "40 bytes are beyond the limit of 30, so the second work is refused for that: {:?}",
            world.refused
        )
    };
    let why = "bytes staged in a transaction: 40 exceeds the limit of 30; commit the work in smaller transactions";
    assert_eq!(refusal.to_string(), format!("transaction {local}: {why}"));
    assert!(world.rolled_back(local));
    assert_eq!(
        world.commit(a, local),
        Reply::RolledBack(Cause::Limit(Limit::StagedBytes))
    );
    assert!(world.parts.is_empty() && world.log.is_empty());

    // Number of branches.
    world.prepared(b, &xid(1));
    world.prepared(b, &xid(2));
    world.prepared(b, &xid(3));
    let question = world.ask(c, &xid(4), Verb::Start, 0);
    let why = "XA branches: 4 exceeds the limit of 3; complete some branches first; in-doubt branches need their \
               transaction manager or an operator";
    assert_eq!(text(&world, question), why);

    // Pending requests.
    world.ask(b, &xid(1), Verb::Commit, 0);
    world.ask(b, &xid(1), Verb::Commit, 0);
    let question = world.ask(b, &xid(1), Verb::Commit, 0);
    let why =
        ": pending requests for a branch: 2 exceeds the limit of 1; wait for the pending responses";
    assert!(
        text(&world, question).ends_with(why),
        "{}",
        text(&world, question)
    );
    world.pump();
}

#[test]
fn local_transactions_are_all_or_nothing_and_end_once() {
    let mut world = world();
    let a = A;
    let first = world.declare(a);
    let second = world.declare(a);
    assert_ne!(first, second);
    let committed = world.work(a, first, 1, 2);
    world.work(a, second, 1, 2);
    assert_eq!(world.commit(a, first), Reply::Committed);
    let question = world.discharge(a, second, true, None);
    assert_eq!(world.replies[&question], Reply::RolledBack(Cause::Asked));
    assert_eq!(
        world.stored(world.durable).committed,
        committed.into_iter().collect()
    );
    assert_eq!(world.commit(a, first), Reply::Unknown);

    // A late transfer of an ended transaction is refused, and never joins the next one.
    let next = world.declare(a);
    world.work(a, second, 1, 1);
    assert_eq!(world.refused, [NoWork::Unknown]);
    world.work(control(a.connection.0, 7), next, 1, 1);
    assert_eq!(world.refused.len(), 2, "nor is that of another link");
    world.pump();
    assert!(
        world
            .coordinator
            .view(next, world.ms)
            .unwrap()
            .parts
            .is_empty()
    );

    world.handle(Input::ControlLost { control: a });
    assert_eq!(world.commit(a, next), Reply::Unknown);
    assert_eq!(world.coordinator.stats(world.ms).local, 0);
}

#[test]
fn a_local_commit_survives_its_connection_once_its_record_is_written() {
    let mut world = world();
    let a = A;
    let txn = world.declare(a);
    let ops = world.work(a, txn, 1, 2);
    let question = world.discharge(a, txn, false, None);
    let again = world.discharge(a, txn, true, None);
    assert_eq!(world.replies[&again], Reply::Unknown);

    world.settle();
    lose(&mut world, A);
    assert!(world.applied.is_empty());
    world.pump();
    assert_eq!(world.replies[&question], Reply::Committed);
    assert_eq!(world.applied, [(txn, QueueId(1), Resolution::Commit, ops)]);

    // A commit without persistent work writes no record.
    let txn = world.declare(control(4, 0));
    world.work_with(control(4, 0), txn, 1, 2, true);
    let records = world.log.len();
    assert_eq!(world.commit(control(4, 0), txn), Reply::Committed);
    assert_eq!(world.log.len(), records);
}

#[test]
fn a_branch_discharged_by_a_plain_client_is_committed_in_one_phase_or_rolled_back() {
    for fail in [false, true] {
        let mut world = world();
        let a = A;
        let x = xid(1);
        let (txn, ops) = world.working(a, &x);
        let question = world.discharge(a, txn, fail, None);
        world.pump();
        assert_eq!(world.code(question), Code::Ok);
        assert_eq!(
            world.stored(world.durable).committed.len(),
            if fail { 0 } else { ops.len() }
        );
        assert_eq!(world.rolled_back(txn), fail);
        let question = world.discharge(a, txn, fail, None);
        assert_eq!(world.replies[&question], Reply::Unknown);
    }
}

#[test]
fn operators_see_names_ages_and_parts() {
    let mut world = world();
    let a = A;
    let x = xid(1);
    let (txn, _) = world.prepared(a, &x);
    world.declare(a);
    world.advance_ms(5_000);

    let view = &world.coordinator.branches(None, 10, world.ms)[0];
    assert_eq!(
        (view.txn, view.xid.as_ref(), view.state.word(), view.age_ms),
        (txn, Some(&x), "prepared", 5_000)
    );
    let part = |adds| Part {
        adds,
        removes: 0,
        bytes: adds * 10,
    };
    assert_eq!(view.parts, [(QueueId(1), part(2)), (QueueId(2), part(1))]);
    assert_eq!((&*view.client, view.connections.len()), ("test", 0));

    let stats = world.coordinator.stats(world.ms);
    assert_eq!(
        (
            stats.local,
            stats.branches,
            stats.in_doubt,
            stats.in_doubt_age_ms
        ),
        (1, 1, 1, 5_000)
    );
    assert_eq!(world.coordinator.locals(None, 10, world.ms).len(), 1);
    assert!(
        world
            .coordinator
            .branches(Some(&x), 10, world.ms)
            .is_empty()
    );

    world.crash();
    assert_eq!(
        world.coordinator.stats(world.ms).in_doubt_age_ms,
        5_000,
        "a crash does not make it younger"
    );
}

#[test]
fn transaction_ids_round_trip() {
    let mut world = world();
    let txn = world.declare(control(1, 0));
    assert_eq!(TxnId::from_bytes(&txn.to_bytes()), Some(txn));

    let far = TxnId {
        run: 0x0102_0304_0506_0708,
        home: ShardId(0x090a),
        number: 0x0b0c_0d0e_0f10_1112,
    };
    assert_eq!(
        far.to_bytes()[..],
        (1..=18).collect::<Vec<u8>>(),
        "clients see run, coordinator, number"
    );
    assert_eq!(TxnId::from_bytes(&far.to_bytes()), Some(far));
    assert_eq!(TxnId::from_bytes(&[0; 17]), None);
    assert_eq!(txn.to_string(), "1.0.1");

    world.crash();
    assert_ne!(
        world.declare(control(1, 0)),
        txn,
        "no id is used again, in no run"
    );
}

#[test]
fn refused_work_that_was_not_sent_leaves_no_state() {
    let mut world = world();
    let a = A;
    let txn = TxnId {
        number: 99,
        ..world.declare(a)
    };
    let part = Part {
        adds: 1,
        removes: 0,
        bytes: 1,
    };

    world.handle(Input::Work(Work {
        txn,
        control: a,
        queue: QueueId(1),
        part,
        sent: false,
    }));
    assert_eq!(world.refused, [NoWork::Unknown]);
    assert!(world.parts.is_empty() && world.applied.is_empty());
}

#[test]
fn refused_work_that_reaches_its_queue_rolls_back_an_open_branch() {
    for idle in [false, true] {
        let mut world = world();
        let a = control(1, 0);
        let b = control(2, 0);
        let x = xid(1);
        let (txn, _) = world.working(a, &x);
        if idle {
            assert_eq!(world.xa(a, &x, Verb::End), Code::Ok);
        }
        world.work(b, txn, 1, 3);
        assert_eq!(world.refused, [NoWork::Unknown]);

        // The rollback in queue 1 covers both the accepted and the refused operations.
        world.pump();
        assert!(
            world.parts.is_empty() && world.owed.is_empty(),
            "{:?} {:?}",
            world.parts,
            world.owed
        );
        assert!(world.rolled_back(txn));
        if !idle {
            assert_eq!(world.xa(a, &x, Verb::End), Cause::OperationFailed.code());
        }
        assert_eq!(
            world.xa(a, &x, Verb::Prepare),
            Cause::OperationFailed.code()
        );
    }
}

#[test]
fn refused_work_that_arrives_while_parts_are_gathered_is_undone_with_them() {
    let mut world = world();
    let a = control(1, 0);
    let b = control(2, 0);
    let x = xid(1);
    let (txn, _) = world.working(a, &x);
    world.settle();
    assert_eq!(world.xa(a, &x, Verb::End), Code::Ok);
    let prepare = world.ask(a, &x, Verb::Prepare, 0);

    world.work(b, txn, 1, 3);
    world.pump();
    assert_eq!(world.code(prepare), Cause::OperationFailed.code());
    assert!(
        world.parts.is_empty() && world.owed.is_empty(),
        "{:?} {:?}",
        world.parts,
        world.owed
    );
}

#[test]
fn refused_work_leaves_a_prepared_branch_as_it_is() {
    for comes_first in [false, true] {
        let mut world = world();
        let a = control(1, 0);
        let b = control(2, 0);
        let x = xid(1);
        let (txn, ops) = world.prepared(a, &x);

        // The branch has a part in queue 1 and none in queue 3.
        for queue in [1, 3] {
            world.work(b, txn, queue, 3);
            if comes_first {
                world.settle();
            }
        }

        assert_eq!(world.refused, [NoWork::Unknown, NoWork::Unknown]);
        assert_eq!(world.recover(10), std::slice::from_ref(&x));
        assert_eq!(world.xa(a, &x, Verb::Commit), Code::Ok);
        assert_eq!(
            world.stored(world.durable).committed,
            ops.into_iter().collect()
        );
        assert!(
            world.parts.is_empty() && world.owed.is_empty(),
            "{:?} {:?}",
            world.parts,
            world.owed
        );
    }
}

#[test]
fn the_memory_limit_names_its_setting_and_the_next_step() {
    assert_eq!(
        packhorse_txn::Cause::Memory.to_string(),
        "open transactions exceed transactions.max_memory_bytes; retry later or commit smaller transactions"
    );
}
