//! Global parameters in a cluster.

use super::{A, B, C, clusters};
use crate::world::World;
use packhorse_amqp091::PROTOCOL_HEADER;
use packhorse_broker::{Command, GlobalParameter, RoutingCommand};

/// Returns the text in `connection.start`.
fn greeting(world: &mut World) -> String {
    let pipe = world.pipe(world.next_shard(), true);
    world.pipes[pipe].to_broker.extend(PROTOCOL_HEADER);
    world.run();
    String::from_utf8_lossy(&world.pipes[pipe].from_broker).into()
}

#[test]
fn every_node_greets_clients_with_the_cluster_name() {
    clusters(|mesh| {
        let put = RoutingCommand::ParameterPut(GlobalParameter {
            name: "cluster_name".into(),
            json: "\"production\"".into(),
        });
        let delete = RoutingCommand::ParameterDelete("cluster_name".into());

        for (origin, command, is_named) in [(A, put, true), (B, delete, false)] {
            mesh[origin].command(0, Command::Routing(command));
            mesh.pass(1_000);
            for node in [A, B, C] {
                assert_eq!(greeting(&mut mesh[node]).contains("production"), is_named);
            }
        }
    });
}
