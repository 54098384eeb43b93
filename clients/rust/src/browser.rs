//! Reading a queue without removing messages.

use crate::{Consumer, Delivery, Result};

/// Reads each ready message of a queue once and in order, and leaves it there.
///
/// ```
/// # packhorse_client_tests::example(async |url| {
/// # let session = packhorse_client::connect(url).await?.session().await?;
/// # session.producer("orders").await?.send("first").await?;
/// let browser = session.browser("orders").await?;
/// while let Some(message) = browser.next().await? {
///     println!("{}", message.text()?);
/// }
/// assert_eq!(session.consumer("orders").await?.receive().await?.text()?, "first");
/// # Ok(()) });
/// ```
#[derive(Clone, Debug)]
pub struct Browser(pub(crate) Consumer);

impl Browser {
    /// Returns the next message, or `None` at the end of the queue. Acknowledging it has no effect.
    /// This is cancel-safe.
    ///
    /// # Errors
    /// As [`Consumer::receive`], and [`ConnectionLost`](crate::ErrorKind::ConnectionLost), because
    /// a browser cannot resume after a reconnect.
    pub async fn next(&self) -> Result<Option<Delivery>> {
        self.0.receive_available().await
    }

    /// Closes the browser.
    pub async fn close(&self) -> Result<()> {
        self.0.link.owned.close().await
    }
}
