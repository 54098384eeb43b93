//! The broker as its peers see it: whole shards over a store in memory, clients and raw peers over
//! pipes, virtual time.
//!
//! Every test runs in each of the worlds of `world::each`: one shard and two, mail handed over at
//! once or late, bytes whole or cut anywhere. Tests are named after the rule that they hold the
//! broker to.

mod amqp091;
mod dropped_prefetch;
mod forwarding;
mod schedules;
mod world;

mod address_options;
mod address_settings;
mod addresses;
mod admin;
mod any_node;
mod artemis;
mod attach;
mod authentication;
mod blocked;
mod branches;
mod browse;
mod churn;
mod client_habits;
mod closing;
mod confirms;
mod consume;
mod coordinator;
mod crash;
mod dead_letters;
mod discards;
mod documented;
mod dropped_work;
mod duplicate_ids;
mod ends;
mod failed_commits;
mod failed_links;
mod hard_limit;
mod hostile;
mod in_doubt;
mod large;
mod limit_deadlocks;
mod limits;
mod logging;
mod login;
mod low_space;
mod matching;
mod memory;
mod messages;
mod moves;
mod network;
mod numbered;
mod numbered_in_doubt;
mod openwire;
mod outcomes;
mod ownership;
mod paging;
mod permissions;
mod placement;
mod poison;
mod policies;
mod purge;
mod random;
mod relay;
mod removals;
mod repair;
mod replay;
mod restart_counts;
mod retention;
mod retired;
mod routes;
mod session_order;
mod sole_connection;
mod stale_prefetch;
mod stealing;
mod stomp;
mod stop;
mod temporary;
mod termini;
mod timers;
mod topics;
mod transactions;
