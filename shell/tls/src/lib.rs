//! TLS for the broker and its clients: PEM files become rustls configurations, and errors say what
//! to do.
//!
//! Start at [`ServerOptions::load`] or [`ClientOptions::load`]. A [`Session`] then encrypts for a
//! socket that its caller polls, and [`explain`] adds advice to a failure. [`Pending`] decides
//! which unfinished handshake a busy server drops. [`peers`] is for brokers that share a secret.
//!
//! This crate is internal and offers no stable interface. It depends on no other crate of the
//! workspace, so that `packhorse-client` can use it without the broker.

mod certificate;
mod client;
mod error;
pub mod peers;
mod pem;
mod pending;
mod server;
mod session;

pub use certificate::peer_identity;
pub use client::{ClientOptions, Verification, server_name};
pub use error::{Error, explain};
pub use pem::{read_start, set_file_reader};
pub use pending::Pending;
pub use rustls;
pub use server::{ServerOptions, ServerTls, SharedServerTls};
pub use session::Session;

/// Returns the cryptography for rustls, with P-384 as the last choice for key exchange.
#[expect(
    deprecated,
    reason = "ring lacks post-quantum key exchange, but builds quickly and without CMake"
)]
fn provider() -> std::sync::Arc<rustls::crypto::CryptoProvider> {
    let mut provider = rustls::crypto::ring::default_provider();
    // The default order begins with P-384, which ring computes many times more slowly than X25519.
    provider
        .kx_groups
        .sort_by_key(|group| group.name() == rustls::NamedGroup::secp384r1);
    provider.into()
}

#[cfg(test)]
mod tests {
    #[test]
    fn clients_offer_x25519_first() {
        assert_eq!(
            super::provider().kx_groups[0].name(),
            rustls::NamedGroup::X25519
        );
    }
}
