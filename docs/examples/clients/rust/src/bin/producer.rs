//! Writes ten orders, and fails unless all of them are acknowledged.

use std::error::Error;

use rdkafka::ClientConfig;
use rdkafka::producer::{FutureProducer, FutureRecord};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let producer: FutureProducer = ClientConfig::new()
        .set("bootstrap.servers", "127.0.0.1:9092")
        .set("acks", "all")
        .set("enable.idempotence", "true")
        .set("delivery.timeout.ms", "30000")
        // Maps each key to the same partition as the Java client does.
        .set("partitioner", "murmur2_random")
        .create()?;

    // All orders are queued before the first wait, so that the client can batch them.
    let mut deliveries = Vec::new();
    for order in 0..10 {
        let key = format!("customer-{}", order % 5);
        let value = format!("order {order} from Rust");
        let record = FutureRecord::to("orders").key(&key).payload(&value);
        deliveries.push(producer.send_result(record).map_err(|(error, _)| error)?);
    }
    for delivery in deliveries {
        delivery.await?.map_err(|(error, _)| error)?;
    }
    println!("delivered 10 orders");
    Ok(())
}
