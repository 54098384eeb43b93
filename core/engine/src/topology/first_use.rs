//! Creates the queues and topics that are used without having been declared.

use super::records::key_of_address;
use super::{
    Record, Topology, Waiter, arguments, check_current, check_new_name, check_queue_type,
    command_in_host, new_declaration,
};
use crate::context::Context;
use crate::error::Error;
use crate::mail::{Body, Principal, REGISTRY, TopologyMail};
use packhorse_catalog::{Command, Decision, DeclaredQueue, Kind};
use packhorse_content::table::Table;
use packhorse_lane::wire::Wire;
use packhorse_model::{Address, Host, QueueKind, QueueName, ShardId};

impl Topology {
    /// Creates a missing queue with default settings, and notifies `waiter` of the result.
    pub fn require(&mut self, cx: &mut Context, name: QueueName, waiter: Waiter) {
        self.require_address(cx, &Principal::System, Address::Queue(name), waiter);
    }

    /// Like [`Topology::require`], for a queue or a topic, and within the queue limit of `user`.
    pub fn require_address(
        &mut self,
        cx: &mut Context,
        user: &Principal,
        address: Address,
        waiter: Waiter,
    ) {
        let is_in_host = false;
        self.require_for_client(cx, user, address, waiter, is_in_host);
    }

    /// Like [`Topology::require_address`]. For a client that has entered a virtual host other than
    /// `/`, a queue is declared as RabbitMQ would declare it.
    pub fn require_for_client(
        &mut self,
        cx: &mut Context,
        user: &Principal,
        address: Address,
        waiter: Waiter,
        is_in_host: bool,
    ) {
        // Check the name only for an operator's command. A name that comes from another broker or
        // from a stored setting is already in use, and must keep working.
        if let Waiter::Command(_) = waiter
            && self.directory.by_address(&address).is_none()
            && let Err(error) = check_new_name(address.name())
        {
            return Topology::notify(cx, vec![waiter], Err(&error));
        }

        let waiters = self
            .waiters
            .entry(address.clone())
            .or_default()
            .entry(user.user().cloned())
            .or_default();
        waiters.push(waiter);
        // Further waiters share the request of the first.
        if waiters.len() == 1 {
            let request = Body::Topology(TopologyMail::Create {
                address,
                from: cx.shard(),
                user: user.clone(),
                is_in_host,
            });
            cx.outbox.send(REGISTRY, request);
        }
    }

    /// Begins to create a destination that the shard `from` needs. In a cluster it is provisional,
    /// unless the catalog has it or must have it.
    pub(super) fn create_on_first_use(
        &mut self,
        cx: &mut Context,
        user: &Principal,
        address: &Address,
        from: ShardId,
        is_in_host: bool,
    ) -> Result<(), Error> {
        if self.id_of(address).is_some() {
            return Ok(());
        }

        if cx.network.cluster.is_some() {
            let key = key_of_address(address);
            if let Some(record) = Record::find(cx, &key) {
                self.copy_queue(cx, address, &record);
                return Ok(());
            }

            // A provisional queue would miss what is published on the other nodes.
            if self.subscribes_to_virtual_topic(cx, address) {
                self.check_creation(cx, user.user(), address.kind(), address.name())?;
                let value = Record::plain(user.user()).encode();
                let command = Command::new().put_if_absent(key.kind, &key.name, value);
                propose_creation(cx, command, user, address.clone(), from);
                return Ok(());
            }
        }

        if is_in_host
            && address.kind() == QueueKind::Queue
            && !address.name().is_temporary()
            && !self.is_dead_letter_queue(&cx.config, address.name())
        {
            return self.declare_on_first_use(cx, user, address, from);
        }

        self.create(cx, user.user(), address, None)?;
        Ok(())
    }

    /// Begins to create a queue as a durable AMQP 0-9-1 declaration without arguments does.
    fn declare_on_first_use(
        &mut self,
        cx: &mut Context,
        user: &Principal,
        address: &Address,
        from: ShardId,
    ) -> Result<(), Error> {
        let name = address.name().as_str();
        let table = if self.hosts.defaults_to_quorum(Host::of(name).prefix()) {
            arguments::default_to_quorum(Table::default())
        } else {
            Vec::new()
        };
        let (arguments, own) = arguments::queue(address.name(), Table(&table))?;
        let declared = DeclaredQueue {
            durable: true,
            arguments,
            ..DeclaredQueue::default()
        };
        check_queue_type(cx, name, &declared)?;
        let declaration = new_declaration(&cx.access, user, name, &declared);

        if cx.network.cluster.is_some() {
            check_current(cx)?;
            let record = self.new_queue_record(cx, user, address.name(), &own)?;
            let command = command_in_host(cx, name)
                .if_absent(Kind::Queue, name)
                .put(Kind::Queue, name, record)
                .put(Kind::DeclaredQueue, name, declaration);
            propose_creation(cx, command, user, address.clone(), from);
        } else {
            self.create(cx, user.user(), address, Some(own))?;
            self.record_declaration(cx, name, declaration);
        }
        Ok(())
    }
}

/// Creates a queue through the log. The creation of the local queue wakes the waiters.
fn propose_creation(
    cx: &mut Context,
    command: Command,
    user: &Principal,
    address: Address,
    from: ShardId,
) {
    let key = key_of_address(&address);
    let user = user.user().cloned();

    cx.propose_then(command, move |cx, decision| {
        let error = match decision {
            Decision::Unavailable(why) => why.into(),
            _ if cx.catalog.get(key.kind, &key.name).is_some() => return,
            _ => Error::deleted_while_opening(),
        };
        cx.outbox.send(
            from,
            Body::Topology(TopologyMail::Refused {
                address,
                user,
                error,
            }),
        );
    });
}
