//! Prints orders until Ctrl-C, and commits their offsets after it has processed them.

use std::error::Error;

use rdkafka::consumer::{Consumer, StreamConsumer};
use rdkafka::error::KafkaError;
use rdkafka::{ClientConfig, Message};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let consumer: StreamConsumer = ClientConfig::new()
        .set("bootstrap.servers", "127.0.0.1:9092")
        .set("group.id", "billing-rust")
        .set("auto.offset.reset", "earliest")
        // The client commits in the background, but only the offsets that the loop has stored.
        .set("enable.auto.offset.store", "false")
        .create()?;
    consumer.subscribe(&["orders"])?;

    let mut ctrl_c = std::pin::pin!(tokio::signal::ctrl_c());
    loop {
        let received = tokio::select! {
            // Dropping the consumer commits the stored offsets, and leaves the group.
            signal = &mut ctrl_c => return Ok(signal?),
            received = consumer.recv() => received,
        };
        match received {
            Ok(message) => {
                let key = String::from_utf8_lossy(message.key().unwrap_or_default());
                let value = String::from_utf8_lossy(message.payload().unwrap_or_default());
                println!("{key}: {value}");
                consumer.store_offset_from_message(&message)?;
            }
            Err(error @ KafkaError::MessageConsumptionFatal(_)) => return Err(error.into()),
            Err(error) => eprintln!("consume failed: {error}"),
        }
    }
}
