//! What operators see of branches in doubt, and how they decide them.

use super::*;

#[test]
fn operators_see_and_decide_what_is_in_doubt() {
    each(|rig, at| {
        let control = rig.control(at);
        let (a, b) = prepared(rig, control, "x");
        let other = rig.control(at);
        let _ = rig.start(other, &xid("y"));
        let page = |rig: &mut Rig, states| match rig.ask(Command::TxList {
            after: None,
            states,
            limit: 1,
        }) {
            Reply::Transactions(page) => page,
            other => panic!("{other:?}"),
        };
        let both = page(rig, Vec::new());
        assert_eq!((both.transactions.len(), both.next), (1, Some(xid("x"))));
        let doubtful = page(rig, vec![TxState::Prepared]);
        assert_eq!((doubtful.transactions.len(), doubtful.next), (1, None));
        let txn = doubtful.transactions[0].view.txn;
        let names: Vec<_> = doubtful.transactions[0]
            .parts
            .iter()
            .map(|part| part.name.clone().unwrap())
            .collect();
        assert_eq!(names, ["a", "b"]);
        let mut seen = Vec::new();
        loop {
            let from = seen.len() as u64;
            match rig.ask(Command::TxPart {
                txn,
                queue: a,
                from,
                limit: 1,
            }) {
                Reply::TxContents(contents) => {
                    seen.extend(contents.messages);
                    if !contents.more {
                        break;
                    }
                }
                other => panic!("{other:?}"),
            }
        }
        let seen: Vec<_> = seen
            .iter()
            .map(|message| (message.removes.is_some(), message.length))
            .collect();
        assert_eq!(seen, [(false, 3), (true, 3)]);
        let nobody = By {
            who: " ".into(),
            reason: "x".into(),
        };
        let refused = rig.ask(Command::TxDecide {
            xid: xid("x"),
            act: TxAct::Commit,
            by: nobody,
        });
        assert_eq!(refusal(refused).code, "reason-missing");
        assert_eq!(
            refusal(decide(rig, "z", TxAct::Commit)).code,
            "branch-not-found"
        );
        assert_eq!(
            refusal(decide(rig, "y", TxAct::Commit)).code,
            "branch-not-in-doubt"
        );
        match decide(rig, "x", TxAct::Commit) {
            Reply::Decided {
                branch: Some(report),
            } => {
                assert_eq!(report.view.state, TxState::HeuristicCommitted);
                assert_eq!(
                    report.decided().map(|audit| audit.who.as_str()),
                    Some("ann")
                );
            }
            other => panic!("{other:?}"),
        }
        assert!(
            rig.logs
                .iter()
                .any(|(_, text)| text.contains("ann") && text.contains("the manager is gone")),
            "{:?}",
            rig.logs
        );
        assert_eq!(rig.texts(b), ["new", "fleeting"]);
        rig.crash(1);
        assert_eq!(
            refusal(decide(rig, "x", TxAct::Rollback)).code,
            "branch-decided"
        );
        let control = rig.control(at);
        assert_eq!(
            rig.code(control, &xid("x"), Verb::Commit),
            Code::HeuristicCommitted
        );
        assert_eq!(
            rig.ask(Command::TxDecide {
                xid: xid("x"),
                act: TxAct::Forget,
                by: By {
                    who: "ann".into(),
                    reason: String::new()
                },
            }),
            Reply::Decided { branch: None }
        );
        assert_eq!(rig.code(control, &xid("x"), Verb::Forget), Code::NotThere);
        assert_eq!(rig.texts(b), ["new"]);
    });
}

#[test]
fn a_branch_in_doubt_for_long_is_an_alarm() {
    let settings = |config: &mut Config| config.transactions.in_doubt_alarm_ms = 60_000;
    each_with(settings, |rig, at| {
        let control = rig.control(at);
        prepared(rig, control, "x");
        let alarms = |rig: &mut Rig| match rig.ask(Command::Status) {
            Reply::Shard(report) => {
                let codes: Vec<_> = report.alarms.iter().map(|alarm| alarm.code).collect();
                (report.transactions.0.in_doubt, codes)
            }
            other => panic!("{other:?}"),
        };
        rig.later(59_000);
        assert_eq!(alarms(rig), (1, vec![]));
        rig.crash(1);
        rig.later(1_000);
        assert_eq!(alarms(rig), (1, vec!["transactions-in-doubt"]));
        assert!(matches!(
            decide(rig, "x", TxAct::Rollback),
            Reply::Decided { .. }
        ));
        assert_eq!(alarms(rig), (0, vec![]));
    });
}
