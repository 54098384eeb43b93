//! How commands reach a broker: through its management API or AMQP, with the flags for its address,
//! TLS and login.

pub(crate) mod amqp;
pub(crate) mod coverage;
pub(crate) mod credentials;
pub(crate) mod endpoint;
pub(crate) mod http;
pub(crate) mod offline;
pub(crate) mod operation;
pub(crate) mod options;
pub(crate) mod paging;
pub(crate) mod scope;
pub(crate) mod tls;
pub(crate) mod url;
