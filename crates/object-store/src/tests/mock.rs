//! An HTTP server on loopback whose responses a test writes byte by byte.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use drave_config::Config;
use drave_primitives::Unpoisoned;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

use crate::{Store, StoreError, connect};

/// At the end of a response, resets the connection.
pub(super) const RESET: &str = "<reset>";
pub(super) const S3_KEYS: &str = "AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=hunter2";
pub(super) const AZURE_SAS: &str = "AZURE_STORAGE_SAS_TOKEN=?sv=1&sig=hunter2";
pub(super) const GOOGLE_KEY: &str =
    r#"{"private_key": "", "private_key_id": "", "client_email": "", "disable_oauth": true}"#;

pub(super) fn response(status: u16, headers: &str, body: &str) -> String {
    format!(
        "HTTP/1.1 {status} X\r\n{headers}content-length: {}\r\n\r\n{body}",
        body.len()
    )
}

pub(super) fn error(status: u16, code: &str) -> String {
    response(
        status,
        "",
        &format!("<Error><Code>{code}</Code><Token>hunter2</Token></Error>"),
    )
}

pub(super) struct Server {
    respond: Box<dyn Fn(&str) -> String + Send + Sync>,
    pub requests: Mutex<Vec<String>>,
    pub connections: AtomicUsize,
}

pub(super) struct Mock {
    pub url: String,
    pub config: Config,
    pub server: Arc<Server>,
    files: TempDir,
}

impl Mock {
    pub(super) async fn start(respond: impl Fn(&str) -> String + Send + Sync + 'static) -> Mock {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let server = Arc::new(Server {
            respond: Box::new(respond),
            requests: Mutex::default(),
            connections: AtomicUsize::new(0),
        });
        tokio::spawn(server.clone().accept(listener));
        let config = Config {
            remote_log_storage_endpoint: Some(url.clone()),
            ..Config::default()
        };
        Mock {
            url,
            config,
            server,
            files: tempfile::tempdir().unwrap(),
        }
    }

    /// Sends the responses in order, and then repeats the last one.
    pub(super) async fn scripted(responses: &[String]) -> Mock {
        let (responses, next) = (responses.to_vec(), AtomicUsize::new(0));
        Mock::start(move |_| {
            responses[next
                .fetch_add(1, Ordering::Relaxed)
                .min(responses.len() - 1)]
            .clone()
        })
        .await
    }

    /// Returns the file's path.
    pub(super) fn write(&self, name: &str, content: impl AsRef<[u8]>) -> String {
        let path = self.files.path().join(name);
        std::fs::write(&path, content).unwrap();
        path.display().to_string()
    }

    pub(super) fn open(
        &self,
        scheme: &str,
        credentials: impl AsRef<[u8]>,
    ) -> Result<Store, StoreError> {
        let config = Config {
            remote_log_storage_credentials_file: Some(self.write("credentials", credentials)),
            ..self.config.clone()
        };
        Ok(Store::new(
            connect(&format!("{scheme}://b/p"), &config)?,
            &config,
            Arc::default(),
        ))
    }

    pub(super) fn s3(&self) -> Store {
        self.open("s3", S3_KEYS).unwrap()
    }

    /// The number of requests that contain `text`.
    pub(super) fn count(&self, text: &str) -> usize {
        self.server
            .requests
            .lock()
            .unpoisoned()
            .iter()
            .filter(|it| it.contains(text))
            .count()
    }
}

impl Server {
    async fn accept(self: Arc<Self>, listener: TcpListener) {
        while let Ok((stream, _)) = listener.accept().await {
            self.connections.fetch_add(1, Ordering::Relaxed);
            tokio::spawn(self.clone().serve(BufReader::new(stream)));
        }
    }

    async fn serve(self: Arc<Self>, mut stream: BufReader<TcpStream>) -> std::io::Result<()> {
        loop {
            let mut request = String::new();
            while !request.ends_with("\r\n\r\n") {
                if stream.read_line(&mut request).await? == 0 {
                    return Ok(());
                }
            }
            let length = request
                .lines()
                .find_map(|it| it.strip_prefix("content-length: ")?.parse().ok());
            (&mut stream)
                .take(length.unwrap_or(0))
                .read_to_string(&mut request)
                .await?;
            let mut response = (self.respond)(&request);
            if request.starts_with("HEAD")
                && let Some(end) = response.find("\r\n\r\n")
            {
                response.truncate(end + 4);
            }
            self.requests.lock().unpoisoned().push(request);
            stream
                .write_all(response.trim_end_matches(RESET).as_bytes())
                .await?;
            if response.ends_with(RESET) {
                return stream.get_ref().set_zero_linger();
            }
        }
    }
}
