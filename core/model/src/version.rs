//! The broker's version, which differs from that of its crates.

/// Expands to the version that the broker reports, as a string literal. It must equal the version of
/// the package `packhorse`.
#[macro_export]
macro_rules! broker_version {
    () => {
        "0.3.0"
    };
}
