//! The exchange of wire formats and broker ids, and the heartbeats that it agrees on.

use super::Connection;
use super::connection::Phase;
use super::frame_limit::FrameLimit;
use packhorse_content::openwire::Strings;
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_openwire::{BrokerId, BrokerInfo, MIN_VERSION, VERSION, WireFormatInfo};
use packhorse_session::links::Broker;
use packhorse_session::session::Intervals;

/// How long the broker waits for the client's first bytes before it sends its `WireFormatInfo`. The
/// port also serves Artemis Core clients, which could not read that frame.
pub(super) const OFFER_DELAY_MS: u64 = 3_000;
const MAX_INACTIVITY_MS: i64 = 30_000;
/// The time that a client has to start its heartbeats.
const INITIAL_DELAY_MS: u64 = 1_000;
const MIN_HEARTBEAT_INTERVAL_MS: u64 = 10;

pub(super) fn offer() -> WireFormatInfo<'static> {
    WireFormatInfo {
        version: VERSION,
        max_inactivity_duration: MAX_INACTIVITY_MS,
        max_inactivity_initial_delay: INITIAL_DELAY_MS as i64,
        max_frame_size: i64::MAX,
        provider_name: Some("Packhorse".into()),
        provider_version: Some(packhorse_model::broker_version!().into()),
        host: None,
    }
}

impl Connection {
    pub(super) fn negotiate(&mut self, broker: &mut Broker<'_>, info: &WireFormatInfo<'_>) {
        if info.version < MIN_VERSION {
            let text = format!(
                "the OpenWire version must be at least {MIN_VERSION}, got {}; use activemq-client 5.12 or later",
                info.version
            );
            return self.fail(broker, &Error::new(ErrorKind::NotImplemented, text));
        }

        self.enter(Phase::LoggedOut, None);
        let timeout_ms = info.max_inactivity_duration.clamp(0, MAX_INACTIVITY_MS) as u64;
        let send_ms = if timeout_ms == 0 {
            0
        } else {
            (timeout_ms / 3).max(MIN_HEARTBEAT_INTERVAL_MS)
        };
        let intervals = Intervals {
            send_ms,
            timeout_ms,
            initial_delay_ms: INITIAL_DELAY_MS,
        };
        self.session.start_heartbeats(broker, intervals);
        self.client.inactivity_ms = timeout_ms;
        self.client.dialed_host = info.host.unwrap_or_default().to_str().into();
        self.output.frame_limit = FrameLimit::new(info.max_frame_size);

        let version = parse_version(&info.provider_version.unwrap_or_default().to_str());
        self.output.uses_jakarta = needs_jakarta(broker, version);
        let texts = [
            ("product", info.provider_name),
            ("version", info.provider_version),
        ]
        .into_iter();
        self.session.peer.properties = texts
            .filter_map(|(name, text)| Some((name, text?.to_str())))
            .collect();
        let is_java = info.provider_name.is_some_and(|name| name == "ActiveMQ");
        self.client.reports_redeliveries = is_java && version >= [Some(5), Some(18), None];
        self.output.strings = if is_java {
            Strings::Standard
        } else {
            Strings::Modified
        };

        self.output.send(BrokerInfo {
            broker_id: Some(BrokerId {
                value: broker_id(broker).as_str().into(),
            }),
            broker_url: Some(self.client.broker_url.as_str().into()),
            broker_name: Some(broker.env().config.broker_name.as_str().into()),
            connection_id: self.id.0 as i64,
            ..BrokerInfo::default()
        });
    }

    /// Handles the `BrokerInfo` with which a network connector of ActiveMQ Classic introduces
    /// itself. The connector then acts as a producer.
    pub(super) fn on_broker_info(&mut self, broker: &mut Broker<'_>, info: &BrokerInfo<'_>) {
        self.client.is_broker = true;
        if info.duplex_connection {
            let text = "duplex network connectors are not supported; set duplex=\"false\" and staticBridge=\"true\"";
            self.fail(broker, &Error::new(ErrorKind::NotImplemented, text));
        }
    }
}

/// The major, minor and patch numbers of a client library.
type Version = [Option<u32>; 3];

fn parse_version(text: &str) -> Version {
    let mut numbers = text.split(['.', '-']).map(|number| number.parse().ok());
    [numbers.next(), numbers.next(), numbers.next()].map(Option::flatten)
}

/// Returns whether a client knows JMS exceptions only under `jakarta.jms`. From 5.18.4 and 6.1 on,
/// clients translate.
fn needs_jakarta(broker: &Broker<'_>, version: Version) -> bool {
    match version {
        [Some(6), Some(0), _] => true,
        // These versions exist as both a `javax` and a `jakarta` build, which look the same on the
        // wire. So a broker setting decides.
        [Some(5), Some(18), Some(0..=3)] => !broker.env().javax_exceptions,
        _ => false,
    }
}

/// Returns the broker's id for clients, which compare it in `isSameRM`.
pub(super) fn broker_id(broker: &Broker<'_>) -> String {
    format!(
        "ID:packhorse-{:032x}",
        u128::from_be_bytes(broker.env().id.0)
    )
}
