//! Tests of a server with several listeners.

use super::*;

fn two() -> (Server, Arc<Echo>) {
    let access = Access {
        tls: None,
        login: Rule::Disabled,
        listener: Arc::default(),
    };
    start_on(options(), &[access.clone(), access])
}

async fn connect(server: &Server, listener: usize) -> TcpStream {
    let address = server.addresses()[listener];
    TcpStream::connect(address).await.unwrap()
}

#[tokio::test]
async fn the_connection_limit_applies_across_all_listeners() {
    let (server, _) = two();
    let mut clients = Vec::new();
    for id in 0..3 {
        let mut client = connect(&server, id % 2).await;
        let request = frame(METADATA, id as i32, b"");
        client.write_all(&request).await.unwrap();
        assert_eq!(reply(&mut client).await.0, id as i32);
        clients.push(client);
    }
    for listener in 0..2 {
        let mut refused = connect(&server, listener).await;
        assert!(is_closed(&mut refused).await);
    }
}

#[tokio::test]
async fn stopping_completes_received_requests_on_every_listener() {
    let (server, echo) = two();
    let addresses = server.addresses().to_vec();
    let mut clients = [connect(&server, 0).await, connect(&server, 1).await];
    for client in &mut clients {
        client.write_all(&frame(PRODUCE, 1, b"x")).await.unwrap();
    }
    until(|| echo.dispatched.load(Ordering::SeqCst) == 2).await;
    let stopping = tokio::spawn(server.stop());
    for address in addresses {
        until(|| std::net::TcpStream::connect(address).is_err()).await;
    }
    echo.gate.add_permits(2);
    for client in &mut clients {
        assert_eq!(reply(client).await.0, 1);
        assert!(is_closed(client).await);
    }
    stopping.await.unwrap();
}
