//! Converts between script lines and MQTT packets, for a client that sends arbitrary packets and
//! reports all that it receives. It shares no code with the broker.

pub mod compare;
pub mod decode;
pub mod encode;
pub mod lag;
pub mod prefix;
pub mod wire;
pub mod words;
