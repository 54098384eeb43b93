//! The broker's certificate: its settings, loading and reloading.

use crate::listeners::{HTTPS, LAYERED};
use crate::load::{Effective, Mistake};
use crate::reload::{Commit, Reloadable};
use packhorse_tls::{ServerOptions, ServerTls, SharedServerTls};
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

/// A certificate that expires within this time causes a warning when it is loaded.
const EXPIRY_WARNING: Duration = Duration::from_hours(14 * 24);

fn first_listener(settings: &Effective) -> Option<&'static str> {
    let schemes = LAYERED
        .into_iter()
        .chain([HTTPS])
        .filter(|scheme| scheme.tls);
    schemes
        .map(|scheme| scheme.setting)
        .find(|name| !settings.list(name).is_empty())
}

/// Checks the settings against each other, without reading files. Returns `None` if there is no
/// certificate.
pub(crate) fn options(settings: &Effective) -> Result<Option<ServerOptions>, Mistake> {
    let path = |name| settings.optional_text(name).map(PathBuf::from);
    let needs = |name, what| {
        Err(Mistake(format!(
            "{}: {name} needs {what}",
            settings.origin(name)
        )))
    };

    let mut options = ServerOptions {
        key_file: path("tls.key"),
        client_ca_file: path("tls.client_ca"),
        require_client_cert: settings.text("tls.client_auth") == "required",
        ..ServerOptions::default()
    };
    if options.require_client_cert && options.client_ca_file.is_none() {
        return needs(
            "tls.client_auth",
            "the issuers of client certificates; set --tls-client-ca (tls.client_ca)",
        );
    }

    // The first setting that makes no sense without a certificate.
    let dependent = first_listener(settings).or(["tls.key", "tls.client_ca"]
        .into_iter()
        .find(|name| path(name).is_some()));
    options.cert_file = match (path("tls.cert"), dependent) {
        (Some(cert), _) => cert,
        (None, Some(name)) => {
            return needs(
                name,
                "a certificate; set --tls-cert and --tls-key (tls.cert, tls.key)",
            );
        }
        (None, None) => return Ok(None),
    };
    Ok(Some(options))
}

pub(crate) fn load(settings: &Effective) -> Result<Option<ServerTls>, Mistake> {
    let loaded = options(settings)?.map(|options| options.load()).transpose();
    loaded.map_err(|error| Mistake(format!("cannot set up TLS: {error}")))
}

/// Loads the certificate at startup. An expired one does not prevent that, because other listeners
/// still work.
pub(crate) fn start(settings: &Effective) -> Result<Option<SharedServerTls>, Mistake> {
    let Some(tls) = load(settings)? else {
        return Ok(None);
    };
    if first_listener(settings).is_none() {
        tracing::warn!(
            "tls.cert is set, but no listener uses TLS; add one such as --listen-tls or --https"
        );
    }
    log_expiry(&tls);
    Ok(Some(SharedServerTls::new(tls)))
}

fn log_expiry(tls: &ServerTls) {
    let date = humantime::format_rfc3339_seconds(tls.expires);
    match tls.expires.duration_since(SystemTime::now()) {
        _ if tls.valid_from > SystemTime::now() => {
            let date = humantime::format_rfc3339_seconds(tls.valid_from);
            tracing::warn!(
                "the TLS certificate is not valid before {date}, so clients reject it; check the clock"
            )
        }
        Ok(left) if left > EXPIRY_WARNING => {
            tracing::info!("the TLS certificate is valid until {date}")
        }
        Ok(_) => tracing::warn!("the TLS certificate expires at {date}; renew it and send SIGHUP"),
        Err(_) => {
            tracing::warn!(
                "the TLS certificate expired at {date}, so clients reject it; renew it and send SIGHUP"
            )
        }
    }
}

impl Reloadable for SharedServerTls {
    fn prepare(&self, settings: &Effective) -> Result<Commit, String> {
        let tls = load(settings)
            .map_err(|mistake| mistake.to_string())?
            .ok_or("removing tls.cert needs a restart")?;

        // An invalid certificate is refused, unless the current one is no better.
        if tls.expires < SystemTime::now().min(self.current().expires) {
            let date = humantime::format_rfc3339_seconds(tls.expires);
            return Err(format!(
                "{}: the certificate expired at {date}; renew it",
                settings.text("tls.cert")
            ));
        }
        if tls.valid_from > SystemTime::now().max(self.current().valid_from) {
            let date = humantime::format_rfc3339_seconds(tls.valid_from);
            return Err(format!(
                "{}: the certificate is not valid before {date}; reload then",
                settings.text("tls.cert")
            ));
        }

        let shared = self.clone();
        Ok(Box::new(move || {
            log_expiry(&tls);
            shared.replace(tls);
        }))
    }

    fn applies(&self, setting: &str) -> bool {
        setting.starts_with("tls.")
    }
}
