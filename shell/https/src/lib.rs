//! A blocking HTTPS client, for the command line, identity providers and trace collectors.
//!
//! [`agent`] is the only entry point. It gives ureq a transport that uses a configuration from
//! `packhorse-tls`, because ureq's own TLS support cannot take a rustls configuration.

use packhorse_tls::rustls::pki_types::ServerName;
use packhorse_tls::rustls::{ClientConfig, ClientConnection, StreamOwned};
use std::io::{self, Read, Write};
use std::sync::Arc;
use ureq::unversioned::resolver::DefaultResolver;
use ureq::unversioned::transport::{
    Buffers, ConnectionDetails, Connector, LazyBuffers, NextTimeout, TcpConnector, Transport,
    TransportAdapter,
};

/// Returns a client whose connections all use TLS and expect the certificate of `name`.
pub fn agent(
    config: ureq::config::Config,
    tls: Arc<ClientConfig>,
    name: ServerName<'static>,
) -> ureq::Agent {
    let tls = TlsConnector {
        config: tls,
        server_name: name,
    };
    let connector = ().chain(TcpConnector::default()).chain(tls);
    ureq::Agent::with_parts(config, connector, DefaultResolver::default())
}

/// Wraps each TCP connection in TLS.
#[derive(Debug)]
struct TlsConnector {
    config: Arc<ClientConfig>,
    server_name: ServerName<'static>,
}

impl<In: Transport> Connector<In> for TlsConnector {
    type Out = Https;

    fn connect(
        &self,
        details: &ConnectionDetails<'_>,
        tcp: Option<In>,
    ) -> Result<Option<Https>, ureq::Error> {
        let Some(tcp) = tcp else { return Ok(None) };
        let connection = ClientConnection::new(Arc::clone(&self.config), self.server_name.clone())
            .map_err(io::Error::other)?;
        let socket = TransportAdapter::new(tcp.boxed(), Arc::clone(&details.current_time));
        let buffers = LazyBuffers::new(
            details.config.input_buffer_size(),
            details.config.output_buffer_size(),
        );
        Ok(Some(Https {
            stream: StreamOwned::new(connection, socket),
            buffers,
        }))
    }
}

/// An HTTPS connection. The first write runs the handshake.
struct Https {
    stream: StreamOwned<ClientConnection, TransportAdapter>,
    buffers: LazyBuffers,
}

impl std::fmt::Debug for Https {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Https").finish_non_exhaustive()
    }
}

impl Transport for Https {
    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.buffers
    }

    fn transmit_output(&mut self, amount: usize, timeout: NextTimeout) -> Result<(), ureq::Error> {
        self.stream.sock.set_timeout(timeout);
        Ok(self.stream.write_all(&self.buffers.output()[..amount])?)
    }

    fn await_input(&mut self, timeout: NextTimeout) -> Result<bool, ureq::Error> {
        self.stream.sock.set_timeout(timeout);
        let amount = self.stream.read(self.buffers.input_append_buf())?;
        self.buffers.input_appended(amount);
        Ok(amount > 0)
    }

    fn is_open(&mut self) -> bool {
        self.stream.sock.get_mut().is_open()
    }

    fn is_tls(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use packhorse_tls::rustls::ServerConnection;
    use packhorse_tls::{ClientOptions, ServerOptions, server_name};
    use std::io::BufRead;

    #[test]
    fn only_a_server_with_the_expected_name_is_believed() {
        let dir = tempfile::tempdir().unwrap();
        let authority = packhorse_certs::Authority::new(&dir);
        let issued = authority.server(&["right.test"]);
        let server = ServerOptions {
            cert_file: issued.cert,
            key_file: Some(issued.key),
            ..ServerOptions::default()
        };
        let client = ClientOptions {
            ca_file: Some(authority.cert),
            ..ClientOptions::default()
        };

        for (name, status) in [("right.test", Some(204)), ("wrong.test", None)] {
            let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
            let url = format!("https://{}/", listener.local_addr().unwrap());
            let tls = ServerConnection::new(server.load().unwrap().config).unwrap();
            std::thread::spawn(move || {
                let mut stream = StreamOwned::new(tls, listener.accept()?.0);
                io::BufReader::new(&mut stream)
                    .lines()
                    .map_while(Result::ok)
                    .find(String::is_empty);
                stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n")
            });

            let config = ureq::Agent::config_builder().proxy(None).build();
            let response = agent(config, client.load().unwrap(), server_name(name).unwrap())
                .get(url)
                .call();
            assert_eq!(
                response.ok().map(|response| response.status().as_u16()),
                status
            );
        }
    }
}
