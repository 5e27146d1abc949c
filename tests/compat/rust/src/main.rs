//! Tests rskafka, a Rust client without groups and transactions. See ../README.md.
//!
//! - `compat-rust roundtrip BOOTSTRAP TOPIC COMPRESSION PARTITIONS`
//! - `compat-rust cases BOOTSTRAP NAME [CASE...]`

mod cases;
mod roundtrip;

use rskafka::client::{Client, ClientBuilder};

async fn connect(bootstrap: &str) -> Client {
    let brokers = bootstrap.split(',').map(str::to_owned).collect();
    let client = ClientBuilder::new(brokers).build().await;
    client.expect("a cluster")
}

#[tokio::main]
async fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let client = connect(&arguments[1]).await;
    match arguments[0].as_str() {
        "cases" => cases::run(&client, &arguments[2], &arguments[3..]).await,
        _ => {
            let partitions = arguments[4].parse().expect("a number of partitions");
            roundtrip::run(&client, &arguments[2], &arguments[3], partitions).await;
        }
    }
}
