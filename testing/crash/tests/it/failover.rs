//! The client library's transacted sessions across broker kills. The full run is `cargo xtask crash --failover 50`.

use packhorse_crash::Random;
use packhorse_crash::transact::failover;

#[test]
fn a_transacted_pipeline_delivers_each_message_once_and_in_order_through_broker_kills() {
    let (_, first) = Random::from_environment(1);
    // Consecutive seeds differ in the number of shards.
    for seed in [first, first + 1] {
        let dir = tempfile::tempdir().unwrap();
        let figures = failover::run(dir.path(), 5, seed);
        assert!(figures.is_clean(), "{figures}");
        assert_eq!(figures.of("broker kills"), 5, "{figures}");
        assert_eq!(
            figures.of("received once and in order"),
            figures.of("sent"),
            "{figures}"
        );
        assert!(figures.of("sent") >= 1_500, "{figures}");
    }
}
