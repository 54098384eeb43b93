//! Fuzzes the OpenWire codec, and the conversion of its messages to AMQP 1.0.
#![no_main]

use packhorse_broker::NewMessage;
use packhorse_openwire::{Command, Frame};

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    // With the size prefix added here, a mutation can change the length of a frame.
    let frame = [&(data.len() as u32).to_be_bytes(), data].concat();
    packhorse_openwire::fuzz::frame(&frame);
    if let Ok(Frame {
        command: Command::Message(message),
        ..
    }) = Frame::decode(&frame)
    {
        let mut stored = Vec::new();
        message.store(&mut stored);
        let _ = NewMessage::from_openwire(stored).map(|message| message.to_amqp10());
    }
});
