//! The same client for programs without `async`.
//!
//! Each connection has a thread, so heartbeats and reconnects continue while the program does
//! something else. The calls block the calling thread, and must not be made from async code.
//!
//! ```
//! # packhorse_client_tests::blocking_example(|url| {
//! let connection = packhorse_client::blocking::connect(url)?;
//! let session = connection.session()?;
//! session.producer("greetings")?.send("hello")?;
//! assert_eq!(session.consumer("greetings")?.receive()?.text()?, "hello");
//! connection.close()
//! # });
//! ```

use crate::{
    AckMode, Address, ConnectOptions, ConsumerOptions, Delivery, Error, ErrorKind, HandlerResult,
    Message, ProducerOptions, Result, Vote, Xid,
};
use std::io::{self, Read, Write};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, ReadBuf};
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

/// Blocking form of [`crate::connect`].
pub fn connect(url: impl AsRef<str>) -> Result<Connection> {
    connect_with(&ConnectOptions::new(url)?)
}

/// Blocking form of [`ConnectOptions::connect`].
pub fn connect_with(options: &ConnectOptions) -> Result<Connection> {
    let runtime = Runtime::start()
        .map_err(|error| Error::new(ErrorKind::Io, format!("cannot start a thread: {error}")))?;
    let inner = runtime.block_on(options.connect())?;

    // The thread must outlive the handles, to close the connection after they are dropped.
    let closed = inner.closed();
    let keep_alive = runtime.clone();
    runtime.handle.spawn(async move {
        closed.await;
        drop(keep_alive);
    });

    Ok(Connection { inner, runtime })
}

/// A tokio runtime on a thread that ends with the last clone.
#[derive(Clone, Debug)]
struct Runtime {
    handle: Handle,
    _alive: Arc<oneshot::Sender<()>>,
}

impl Runtime {
    fn start() -> io::Result<Runtime> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let (alive, dropped) = oneshot::channel();
        let handle = runtime.handle().clone();

        thread::Builder::new()
            .name("packhorse-client".into())
            .spawn(move || runtime.block_on(dropped))?;
        Ok(Runtime {
            handle,
            _alive: Arc::new(alive),
        })
    }

    /// Runs `future` on the calling thread. Unlike tokio's `block_on`, this may be nested, as it is
    /// when a listener commits.
    fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        let _context = self.handle.enter();
        let signal = Arc::new(Signal {
            thread: thread::current(),
            is_set: AtomicBool::new(false),
        });
        let waker = Waker::from(signal.clone());
        let mut future = pin!(tokio::task::coop::unconstrained(future));

        loop {
            if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
                return output;
            }
            while !signal.is_set.swap(false, Ordering::Acquire) {
                thread::park();
            }
        }
    }
}

/// Wakes a thread that is parked in [`Runtime::block_on`].
struct Signal {
    thread: Thread,
    is_set: AtomicBool,
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.is_set.store(true, Ordering::Release);
        self.thread.unpark();
    }
}

/// Defines a blocking handle. The methods under `opens` return further handles.
macro_rules! blocking {
    ($name:ident
        $(opens { $($open:ident($($open_arg:ident: $open_type:ty),*) -> $child:ident;)* })?
        calls { $($call:ident($($arg:ident: $type:ty),*) -> $output:ty;)* }
    ) => {
        #[doc = concat!("Blocking form of [`crate::", stringify!($name), "`].")]
        #[derive(Clone, Debug)]
        pub struct $name {
            inner: crate::$name,
            runtime: Runtime,
        }

        impl $name {
            /// Returns the async handle, for its methods that do not wait.
            pub fn as_async(&self) -> &crate::$name {
                &self.inner
            }

            $($(
                #[doc = concat!("See [`crate::", stringify!($name), "::", stringify!($open), "`].")]
                pub fn $open(&self, $($open_arg: $open_type),*) -> Result<$child> {
                    let inner = self.runtime.block_on(self.inner.$open($($open_arg),*))?;
                    Ok($child { inner, runtime: self.runtime.clone() })
                }
            )*)?

            $(
                #[doc = concat!("See [`crate::", stringify!($name), "::", stringify!($call), "`].")]
                pub fn $call(&self, $($arg: $type),*) -> Result<$output> {
                    self.runtime.block_on(self.inner.$call($($arg),*))
                }
            )*
        }
    };
}

blocking! { Connection
    opens {
        session() -> Session;
        session_with(mode: AckMode) -> Session;
        xa_session() -> XaSession;
        requester(address: impl Into<Address>) -> Requester;
        requester_with(address: impl Into<Address>, reply_queue: &str) -> Requester;
    }
    calls {
        stop() -> ();
        close() -> ();
    }
}

blocking! { Session
    opens {
        producer(address: impl Into<Address>) -> Producer;
        producer_with(address: impl Into<Address>, options: ProducerOptions) -> Producer;
        consumer(address: impl Into<Address>) -> Consumer;
        consumer_with(address: impl Into<Address>, options: ConsumerOptions) -> Consumer;
        temporary_consumer() -> Consumer;
        browser(queue: impl Into<Address>) -> Browser;
        browser_with(queue: impl Into<Address>, options: ConsumerOptions) -> Browser;
    }
    calls {
        unsubscribe(name: &str) -> ();
        commit() -> ();
        rollback() -> ();
        recover() -> ();
        close() -> ();
    }
}

blocking! { XaSession
    calls {
        start(xid: &Xid) -> ();
        start_with_timeout(xid: &Xid, timeout: Duration) -> ();
        join(xid: &Xid) -> ();
        resume(xid: &Xid) -> ();
        end(xid: &Xid) -> ();
        suspend(xid: &Xid) -> ();
        fail(xid: &Xid) -> ();
        prepare(xid: &Xid) -> Vote;
        commit(xid: &Xid) -> ();
        commit_one_phase(xid: &Xid) -> ();
        rollback(xid: &Xid) -> ();
        forget(xid: &Xid) -> ();
        recover() -> Vec<Xid>;
    }
}

blocking! { Producer
    opens {
        send_pipelined(message: impl Into<Message>) -> Confirm;
    }
    calls {
        send(message: impl Into<Message>) -> ();
        send_all(messages: impl IntoIterator<Item: Into<Message>>) -> ();
        close() -> ();
    }
}

blocking! { Consumer
    calls {
        receive() -> Delivery;
        receive_timeout(timeout: Duration) -> Option<Delivery>;
        receive_available() -> Option<Delivery>;
        drain() -> ();
        address() -> String;
        close() -> ();
    }
}

blocking! { Browser
    calls {
        next() -> Option<Delivery>;
        close() -> ();
    }
}

blocking! { Requester
    calls {
        request(message: impl Into<Message>, timeout: Duration) -> Message;
    }
}

/// Blocking form of [`crate::Confirm`].
#[derive(Debug)]
pub struct Confirm {
    inner: crate::Confirm,
    runtime: Runtime,
}

impl Confirm {
    /// Waits for the confirm. The errors are those of [`crate::Producer::send`].
    pub fn wait(self) -> Result<()> {
        self.runtime.block_on(self.inner)
    }
}

impl Connection {
    /// See [`crate::Connection::start`].
    pub fn start(&self) {
        self.inner.start();
    }

    /// Waits for any future of this crate, such as that of [`Delivery::settle_confirmed`].
    pub fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        self.runtime.block_on(future)
    }
}

impl XaSession {
    /// Returns the session, to open producers and consumers on it.
    pub fn session(&self) -> Session {
        Session {
            inner: self.inner.0.clone(),
            runtime: self.runtime.clone(),
        }
    }
}

impl Producer {
    /// See [`crate::Producer::send_stream`].
    pub fn send_stream(
        &self,
        message: Message,
        mut source: impl Read,
        length: Option<u64>,
    ) -> Result<()> {
        let send = self
            .inner
            .send_stream(message, BlockingSource(&mut source), length);
        self.runtime.block_on(send)
    }
}

/// A reader that is polled only on the caller's own thread, where it may block.
struct BlockingSource<'a>(&'a mut dyn Read);

impl AsyncRead for BlockingSource<'_> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            match self.0.read(out.initialize_unfilled()) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                result => return Poll::Ready(result.map(|count| out.advance(count))),
            }
        }
    }
}

impl Consumer {
    /// See [`crate::Consumer::listen`].
    pub fn listen(&self, mut handler: impl FnMut(Delivery) -> HandlerResult) -> Result<()> {
        let listen = self
            .inner
            .listen(|delivery| std::future::ready(handler(delivery)));
        self.runtime.block_on(listen)
    }

    /// Copies a delivery's body to `out`, and returns its length. See [`crate::BodyReader`].
    pub fn copy_body(&self, delivery: &mut Delivery, mut out: impl Write) -> io::Result<u64> {
        let mut body = delivery.body_reader();
        let mut buffer = vec![0; 64 << 10];
        let mut length = 0;
        loop {
            let count = self.runtime.block_on(body.read(&mut buffer))?;
            if count == 0 {
                return Ok(length);
            }

            out.write_all(&buffer[..count])?;
            length += count as u64;
        }
    }
}
