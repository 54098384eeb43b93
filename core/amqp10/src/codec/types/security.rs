//! The composite types of part 5 of the standard, security.

use crate::codec::derive::composite;
use crate::codec::{SaslCode, Symbols};

composite! {
    /// The server's mechanisms, strongest first.
    //= amqp10 5.3.3.1
    pub struct SaslMechanisms<'a>("sasl-mechanisms", 0x40, "amqp:sasl-mechanisms:list") {
        /// The mechanisms.
        pub sasl_server_mechanisms: Symbols<'a> = at_least_one("sasl-server-mechanisms"),
    }
}

composite! {
    /// The client's choice of a mechanism.
    //= amqp10 5.3.3.2
    pub struct SaslInit<'a>("sasl-init", 0x41, "amqp:sasl-init:list") {
        /// The mechanism.
        pub mechanism: &'a str = required("mechanism", symbol),
        /// First response.
        pub initial_response: Option<&'a [u8]> = optional("initial-response", binary),
        /// The virtual host to connect to.
        pub hostname: Option<&'a str> = optional("hostname", string),
    }
}

composite! {
    /// A challenge of the server.
    //= amqp10 5.3.3.3
    pub struct SaslChallenge<'a>("sasl-challenge", 0x42, "amqp:sasl-challenge:list") {
        /// The challenge, opaque here.
        pub challenge: &'a [u8] = required("challenge", binary),
    }
}

composite! {
    /// A response of the client.
    //= amqp10 5.3.3.4
    pub struct SaslResponse<'a>("sasl-response", 0x43, "amqp:sasl-response:list") {
        /// The response, opaque here.
        pub response: &'a [u8] = required("response", binary),
    }
}

composite! {
    /// The end of the SASL exchange.
    //= amqp10 5.3.3.5
    pub struct SaslOutcome<'a>("sasl-outcome", 0x44, "amqp:sasl-outcome:list") {
        /// How it ended.
        pub code: SaslCode = required("code", choice),
        /// Further data of the mechanism.
        pub additional_data: Option<&'a [u8]> = optional("additional-data", binary),
    }
}
