//! The start of a connection. The dialer proves the secret first, so a stranger who connects learns
//! nothing that depends on it.

use super::Stream;
use super::resolver::Resolver;
use super::secrets::{Key, Keyring, Secrets};
use crate::members::{MemberAddress, id_of};
use packhorse_model::BrokerId;
use packhorse_tls::peers;
use ring::hmac;
use ring::rand::{SecureRandom, SystemRandom};
use rustls::pki_types::ServerName;
use socket2::{SockRef, TcpKeepalive};
use std::io;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};

const MAGIC: &[u8; 8] = b"phREPL\x00\x01";
const PREAMBLE_BYTES: usize = 10;
const NONCE_BYTES: usize = 16;
const PROOF_BYTES: usize = 32;
/// Lets each end notice that the other's machine has vanished.
const KEEPALIVE: Duration = Duration::from_secs(10);
/// How long one of a host's several addresses may take to connect.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(1);

/// What a connection carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    Messages = 1,
    Relay = 2,
}

/// The first bytes of a connection, before any TLS.
#[derive(Clone, Copy)]
pub(crate) struct Preamble {
    pub(crate) purpose: Purpose,
    uses_tls: bool,
}

impl Preamble {
    fn to_bytes(self) -> Vec<u8> {
        [&MAGIC[..], &[self.purpose as u8, self.uses_tls.into()]].concat()
    }

    pub(crate) async fn read(socket: &mut TcpStream) -> Result<Preamble, Failure> {
        let mut bytes = [0; PREAMBLE_BYTES];
        socket.read_exact(&mut bytes).await?;

        let (purpose, uses_tls) = match bytes.strip_prefix(MAGIC) {
            Some(&[1, uses_tls @ 0..=1]) => (Purpose::Messages, uses_tls == 1),
            Some(&[2, uses_tls @ 0..=1]) => (Purpose::Relay, uses_tls == 1),
            _ => return Err(Failure::OtherProtocol),
        };
        Ok(Preamble { purpose, uses_tls })
    }
}

/// Why a connection was not established.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("it has another replication.secret, or runs version 0.3.0 and has yet to connect")]
    WrongSecret,
    #[error("another member answers there")]
    OtherMember,
    #[error("it does not speak the protocol of replica sets")]
    OtherProtocol,
    #[error("it has not used TLS, which is required beyond loopback")]
    Unencrypted,
}

/// What both proofs cover.
struct Transcript(Vec<u8>);

impl Transcript {
    fn new(preamble: Preamble, binding: &[u8], greeting: &[u8], nonce: &[u8]) -> Transcript {
        Transcript([&preamble.to_bytes(), binding, greeting, nonce].concat())
    }

    fn of(&self, end: &str) -> Vec<u8> {
        [end.as_bytes(), &self.0].concat()
    }
}

pub(crate) struct Credentials {
    own: BrokerId,
    pub(crate) keyring: Keyring,
    pub(crate) resolver: Resolver,
    acceptor: TlsAcceptor,
    connector: TlsConnector,
    /// Uses TLS on loopback too.
    always_encrypts: bool,
}

fn is_loopback(address: SocketAddr) -> bool {
    address.ip().to_canonical().is_loopback()
}

fn nonce() -> io::Result<[u8; NONCE_BYTES]> {
    let mut nonce = [0; NONCE_BYTES];
    SystemRandom::new()
        .fill(&mut nonce)
        .map_err(|_| io::Error::other("the system has no randomness"))?;
    Ok(nonce)
}

pub(crate) fn tune(socket: &TcpStream) -> io::Result<()> {
    socket.set_nodelay(true)?;
    let keepalive = TcpKeepalive::new()
        .with_time(KEEPALIVE)
        .with_interval(KEEPALIVE / 2);
    SockRef::from(socket).set_tcp_keepalive(&keepalive)
}

async fn connect(resolver: &Resolver, target: &MemberAddress) -> io::Result<TcpStream> {
    let mut addresses = resolver.resolve(&target.address).await?;
    let last = addresses.pop();

    for address in addresses {
        let attempt = tokio::time::timeout(ADDRESS_TIMEOUT, TcpStream::connect(address));
        if let Ok(Ok(socket)) = attempt.await {
            return Ok(socket);
        }
    }
    TcpStream::connect(last.ok_or(io::ErrorKind::NotFound)?).await
}

/// Prepares a socket for rustls, which by itself reads 4 KiB per system call.
fn buffered<S: Stream>(socket: S, purpose: Purpose) -> BufReader<S> {
    let capacity = match purpose {
        Purpose::Messages => 64 << 10,
        // There can be thousands of these. Reads bypass a buffer that is smaller than they are.
        Purpose::Relay => 1,
    };
    BufReader::with_capacity(capacity, socket)
}

async fn send(stream: &mut Box<dyn Stream>, parts: &[&[u8]]) -> io::Result<()> {
    stream.write_all(&parts.concat()).await?;
    stream.flush().await
}

impl Credentials {
    pub(crate) fn new(
        name: &str,
        secrets: Secrets,
        resolver: Resolver,
        always_encrypts: bool,
    ) -> io::Result<Credentials> {
        Ok(Credentials {
            own: id_of(name),
            keyring: Keyring::new(secrets),
            resolver,
            acceptor: peers::acceptor().map_err(io::Error::other)?.into(),
            connector: peers::connector().map_err(io::Error::other)?.into(),
            always_encrypts,
        })
    }

    /// `wrap` gets the socket of each attempt, and returns what to use in its place. Returns the
    /// connection, and the key that the member has accepted.
    pub(crate) async fn dial<S: Stream + 'static>(
        &self,
        target: &MemberAddress,
        purpose: Purpose,
        mut wrap: impl FnMut(TcpStream) -> S,
    ) -> Result<(Box<dyn Stream>, Key), Failure> {
        for key in self.keyring.offered(&target.name) {
            let socket = connect(&self.resolver, target).await?;
            tune(&socket)?;
            let peer = socket.peer_addr()?;

            match self
                .prove(wrap(socket), peer, target, purpose, &key.hmac())
                .await
            {
                Err(Failure::WrongSecret) => {}
                Err(failure) => return Err(failure),
                Ok(stream) => {
                    self.keyring.note_accepted(&target.name, key.clone());
                    return Ok((stream, key));
                }
            }
        }
        Err(Failure::WrongSecret)
    }

    async fn prove(
        &self,
        mut socket: impl Stream + 'static,
        peer: SocketAddr,
        target: &MemberAddress,
        purpose: Purpose,
        key: &hmac::Key,
    ) -> Result<Box<dyn Stream>, Failure> {
        let preamble = Preamble {
            purpose,
            uses_tls: self.always_encrypts || !is_loopback(peer),
        };
        socket.write_all(&preamble.to_bytes()).await?;

        let mut binding = [0; 32];
        let mut stream: Box<dyn Stream> = if preamble.uses_tls {
            let name = ServerName::from(peer.ip());
            let socket = buffered(socket, purpose);
            let stream = self.connector.connect(name, socket).await?;
            binding = peers::binding(stream.get_ref().1).map_err(io::Error::other)?;
            Box::new(stream)
        } else {
            Box::new(socket)
        };

        // The listener greets with the magic, its id and a nonce.
        let mut magic = [0; MAGIC.len()];
        stream.read_exact(&mut magic).await?;
        if magic != *MAGIC {
            return Err(Failure::OtherProtocol);
        }
        let mut greeting = [0; 16 + NONCE_BYTES];
        stream.read_exact(&mut greeting).await?;
        if !greeting.starts_with(&id_of(&target.name).0) {
            return Err(Failure::OtherMember);
        }

        let nonce = nonce()?;
        let transcript = Transcript::new(preamble, &binding, &greeting, &nonce);
        let proof = hmac::sign(key, &transcript.of("dialer"));
        send(&mut stream, &[&nonce, proof.as_ref()]).await?;

        let mut answer = [0; PROOF_BYTES];
        stream.read_exact(&mut answer).await?;
        hmac::verify(key, &transcript.of("listener"), &answer).map_err(|_| Failure::WrongSecret)?;

        self.resolver.note_proven(&target.address, peer);
        Ok(stream)
    }

    /// Also returns the key that the dialer has used.
    pub(crate) async fn accept(
        &self,
        socket: impl Stream + 'static,
        peer: SocketAddr,
        preamble: Preamble,
    ) -> Result<(Box<dyn Stream>, Key), Failure> {
        let mut binding = [0; 32];
        let mut stream: Box<dyn Stream> = if preamble.uses_tls {
            let socket = buffered(socket, preamble.purpose);
            let stream = self.acceptor.accept(socket).await?;
            binding = peers::binding(stream.get_ref().1).map_err(io::Error::other)?;
            Box::new(stream)
        } else if is_loopback(peer) && !self.always_encrypts {
            Box::new(socket)
        } else {
            return Err(Failure::Unencrypted);
        };

        let greeting = [self.own.0, nonce()?].concat();
        send(&mut stream, &[MAGIC, &greeting]).await?;

        let mut answer = [0; NONCE_BYTES + PROOF_BYTES];
        stream.read_exact(&mut answer).await?;
        let (nonce, proof) = answer.split_at(NONCE_BYTES);
        let transcript = Transcript::new(preamble, &binding, &greeting, nonce);
        let mut keys = self.keyring.accepted().into_iter();
        let is_used =
            |key: &Key| hmac::verify(&key.hmac(), &transcript.of("dialer"), proof).is_ok();
        let Some(key) = keys.find(is_used) else {
            send(&mut stream, &[&[0; PROOF_BYTES]]).await?;
            return Err(Failure::WrongSecret);
        };

        let proof = hmac::sign(&key.hmac(), &transcript.of("listener"));
        send(&mut stream, &[proof.as_ref()]).await?;
        Ok((stream, key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::TcpListener;

    async fn listen() -> (TcpListener, MemberAddress) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let target = format!("b={}", listener.local_addr().unwrap());
        (listener, target.parse().unwrap())
    }

    async fn accept(listener: &TcpListener, credentials: &Credentials) -> Result<(), Failure> {
        let (mut socket, peer) = listener.accept().await?;
        let preamble = Preamble::read(&mut socket).await?;
        credentials.accept(socket, peer, preamble).await.map(drop)
    }

    fn credentials(name: &str, secret: &str, uses_tls: bool) -> Credentials {
        let secrets = Secrets::derive(secret, None);
        Credentials::new(name, secrets, Resolver::default(), uses_tls).unwrap()
    }

    #[tokio::test]
    async fn both_ends_need_the_secret_and_the_right_name() {
        for uses_tls in [false, true] {
            for (name, secret, expected) in [
                ("b", "secret", "Ok(())"),
                ("b", "other", "Err(WrongSecret)"),
                ("c", "secret", "Err(OtherMember)"),
            ] {
                let (listener, target) = listen().await;
                let dialer = credentials("a", "secret", uses_tls);
                let acceptor = credentials(name, secret, uses_tls);

                let dial = async {
                    dialer
                        .dial(&target, Purpose::Messages, std::convert::identity)
                        .await
                        .map(drop)
                };
                let (dialed, accepted) = tokio::join!(dial, accept(&listener, &acceptor));
                assert_eq!(format!("{dialed:?}"), expected);
                assert_eq!(accepted.is_ok(), dialed.is_ok());
            }
        }
    }

    #[tokio::test]
    async fn a_proxy_that_ends_tls_cannot_pass_the_proofs_on() {
        let (front, target) = listen().await;
        let (back, real) = listen().await;
        let dialer = credentials("a", "secret", true);
        let acceptor = credentials("b", "secret", true);

        let proxy = async move {
            let (mut inbound, _) = front.accept().await.unwrap();
            let preamble = Preamble::read(&mut inbound).await.unwrap();
            let mut outbound = connect(&Resolver::default(), &real).await.unwrap();
            outbound.write_all(&preamble.to_bytes()).await.unwrap();

            let name = ServerName::try_from("b").unwrap();
            let mut inbound = TlsAcceptor::from(peers::acceptor().unwrap())
                .accept(inbound)
                .await
                .unwrap();
            let outbound = TlsConnector::from(peers::connector().unwrap()).connect(name, outbound);
            let _ = tokio::io::copy_bidirectional(&mut inbound, &mut outbound.await.unwrap()).await;
        };
        tokio::spawn(proxy);

        let dial = async {
            dialer
                .dial(&target, Purpose::Messages, std::convert::identity)
                .await
                .is_ok()
        };
        let (is_dialed, accepted) = tokio::join!(dial, accept(&back, &acceptor));
        assert!(!is_dialed);
        assert!(matches!(accepted, Err(Failure::WrongSecret)));
    }
}
