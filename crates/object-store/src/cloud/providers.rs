//! The differences between S3, Google Cloud Storage and Azure: addresses, credentials, signatures
//! and upload checksums.
//!
//! The library falls back to a metadata service when its builder has no credentials. No builder
//! here reads the environment, and each gets credentials unless [`Setup::allow_instance`] succeeds:
//!
//! - S3 prefers static keys, and then a token file with a role, to the container's and instance's.
//! - Google Cloud Storage uses nothing else when it has a service account key.
//! - Azure has no fallback when the credential type is explicit.

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use drave_config::Config;
use drave_config::remote::{BucketUrl, Location, Provider};
use drave_primitives::crc32c_append;
use hyper::header::{AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE, HeaderValue};
use hyper::http::request::Builder;
use hyper::{Method, Request, Uri};
use object_store::PutPayload;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as S3Key, AwsAuthorizer};
use object_store::azure::{AzureAuthorizer, AzureConfigKey, MicrosoftAzure, MicrosoftAzureBuilder};
use object_store::client::{HttpRequest, HttpRequestBody};
use object_store::gcp::{GoogleCloudStorage, GoogleCloudStorageBuilder};
use object_store::list::PaginatedListStore;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use super::failure::Failure;
use super::http::Http;
use super::variables::{self, GOOGLE_KEY, Variables};
use crate::StoreError;

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~')
    .remove(b'/');

/// A bucket's address with one set of credentials.
pub(super) struct Account {
    bucket_url: String,
    api: Api,
}

enum Api {
    S3 {
        library: AmazonS3,
        region: String,
    },
    Google {
        library: GoogleCloudStorage,
        upload_url: String,
    },
    Azure {
        library: MicrosoftAzure,
        name: String,
    },
}

/// The input for an [`Account`].
pub(super) struct Setup<'a> {
    pub bucket: &'a BucketUrl,
    pub config: &'a Config,
    pub variables: &'a Variables,
    pub http: &'a Http,
}

impl Setup<'_> {
    /// Builds the account without sending a request. Blocks while it reads local files.
    pub(super) fn account(&self) -> Result<Account, StoreError> {
        match self.bucket.provider {
            Provider::S3 => self.s3(),
            Provider::Google => self.google(),
            Provider::Azure => self.azure(),
        }
    }

    fn s3(&self) -> Result<Account, StoreError> {
        let (bucket, variables) = (&self.bucket.name, self.variables);
        let region = (self.config.remote_log_storage_region.as_deref())
            .or(variables.word("AWS_REGION")?)
            .or(variables.word("AWS_DEFAULT_REGION")?)
            .unwrap_or("us-east-1");
        let suffix = if region.starts_with("cn-") { ".cn" } else { "" };
        let domain = format!("{region}.amazonaws.com{suffix}");
        let custom = self
            .endpoint()
            .or(variables.get("AWS_ENDPOINT_URL_S3"))
            .or(variables.get("AWS_ENDPOINT_URL"));
        let endpoint = web_url(
            "the S3 endpoint",
            custom.unwrap_or(&format!("https://s3.{domain}")),
        )?;
        // A bucket name with a dot would not match the wildcard certificate.
        let needs_path = bucket.contains(|it| matches!(it, '.' | '_' | 'A'..='Z'));
        let bucket_url = if self
            .config
            .remote_log_storage_path_style
            .unwrap_or(custom.is_some() || needs_path)
        {
            format!("{endpoint}/{bucket}")
        } else {
            let url = endpoint.replacen("://", &format!("://{bucket}."), 1);
            web_url(
                "the bucket's host without remote.log.storage.path.style",
                &url,
            )?
        };
        // In this style, the library uses the endpoint as the bucket's URL.
        let builder = (self.s3_credentials(&domain)?)
            .with_virtual_hosted_style_request(true)
            .with_endpoint(&bucket_url)
            .with_bucket_name(bucket)
            .with_region(region)
            .with_http_connector(self.http.clone());
        let library = builder
            .build()
            .map_err(|_| variables.invalid("the S3 credentials are invalid"))?;
        Ok(Account {
            bucket_url,
            api: Api::S3 {
                library,
                region: region.to_owned(),
            },
        })
    }

    fn s3_credentials(&self, domain: &str) -> Result<AmazonS3Builder, StoreError> {
        let (builder, variables) = (AmazonS3Builder::new(), self.variables);
        let (id, secret) = ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY");
        if variables.get(id).or(variables.get(secret)).is_some() {
            let builder = builder
                .with_access_key_id(variables.required(id)?)
                .with_secret_access_key(variables.required(secret)?);
            return Ok(match variables.word("AWS_SESSION_TOKEN")? {
                Some(token) => builder.with_token(token),
                None => builder,
            });
        }
        if let Some(file) = variables.get("AWS_WEB_IDENTITY_TOKEN_FILE") {
            variables::read(file)?;
            let sts = match self
                .url("AWS_ENDPOINT_URL_STS")?
                .or(self.url("AWS_ENDPOINT_URL")?)
            {
                Some(url) => url,
                None => web_url("the STS endpoint", &format!("https://sts.{domain}"))?,
            };
            return Ok(builder
                .with_config(S3Key::WebIdentityTokenFile, file)
                .with_config(S3Key::RoleArn, variables.required("AWS_ROLE_ARN")?)
                .with_config(
                    S3Key::RoleSessionName,
                    variables.get("AWS_ROLE_SESSION_NAME").unwrap_or("drave"),
                )
                .with_config(S3Key::StsEndpoint, sts));
        }
        self.allow_instance("AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")?;
        if let Some(path) = variables.word("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI")? {
            if !path.starts_with('/') || path.parse::<Uri>().is_err() {
                return Err(
                    variables.invalid("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI is not a path")
                );
            }
            return Ok(builder.with_config(S3Key::ContainerCredentialsRelativeUri, path));
        }
        if let Some(url) = self.url("AWS_CONTAINER_CREDENTIALS_FULL_URI")? {
            let file = variables.required("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE")?;
            if variables::read(file)?.contains(char::is_control) {
                return Err(
                    variables.invalid(&format!("the token in {file} contains a line break"))
                );
            }
            return Ok(builder
                .with_config(S3Key::ContainerCredentialsFullUri, url)
                .with_config(S3Key::ContainerAuthorizationTokenFile, file));
        }
        Ok(match self.url("AWS_EC2_METADATA_SERVICE_ENDPOINT")? {
            Some(url) => builder.with_metadata_endpoint(url),
            None => builder,
        })
    }

    fn google(&self) -> Result<Account, StoreError> {
        let (bucket, variables) = (&self.bucket.name, self.variables);
        let endpoint = web_url(
            "the endpoint",
            self.endpoint().unwrap_or("https://storage.googleapis.com"),
        )?;
        let mut builder = GoogleCloudStorageBuilder::new()
            .with_base_url(&endpoint)
            .with_bucket_name(bucket)
            .with_http_connector(self.http.clone());
        if let Some(key) = variables.get(GOOGLE_KEY) {
            builder = builder.with_service_account_key(key);
        } else if let Some(file) = variables.get("GOOGLE_APPLICATION_CREDENTIALS") {
            builder = builder.with_service_account_key(variables::read(file)?);
        } else {
            self.allow_instance("a service account key or GOOGLE_APPLICATION_CREDENTIALS")?;
        }
        let library = builder.build().map_err(|_| {
            variables.invalid(
                "expected a JSON key of the type service_account, with client_email, \
                 private_key_id and an RSA private_key",
            )
        })?;
        let upload_url = format!("{endpoint}/upload/storage/v1/b/{bucket}/o?uploadType=multipart");
        Ok(Account {
            bucket_url: format!("{endpoint}/{bucket}"),
            api: Api::Google {
                library,
                upload_url,
            },
        })
    }

    fn azure(&self) -> Result<Account, StoreError> {
        let (container, variables) = (&self.bucket.name, self.variables);
        let (kind, builder) = self.azure_credentials()?;
        let custom = self.endpoint().or(variables.get("AZURE_STORAGE_ENDPOINT"));
        let name = match custom {
            Some(_) if kind != "access_key" => "",
            _ => variables.required("AZURE_STORAGE_ACCOUNT")?,
        };
        let suffix = variables
            .get("AZURE_STORAGE_ENDPOINT_SUFFIX")
            .unwrap_or("core.windows.net");
        let endpoint = web_url(
            "the Azure endpoint",
            custom.unwrap_or(&format!("https://{name}.blob.{suffix}")),
        )?;
        let bucket_url = format!("{endpoint}/{container}");
        let builder = builder
            .with_config(AzureConfigKey::CredentialType, kind)
            .with_account(name)
            .with_endpoint(endpoint)
            .with_container_name(container)
            .with_http_connector(self.http.clone());
        let library = builder
            .build()
            .map_err(|_| variables.invalid("the account key or SAS token is malformed"))?;
        Ok(Account {
            bucket_url,
            api: Api::Azure {
                library,
                name: name.to_owned(),
            },
        })
    }

    /// Returns the library's name for the credential type, and a builder with the credentials.
    fn azure_credentials(&self) -> Result<(&'static str, MicrosoftAzureBuilder), StoreError> {
        let (mut builder, variables) = (MicrosoftAzureBuilder::new(), self.variables);
        let application = || {
            let tenant = utf8_percent_encode(variables.required("AZURE_TENANT_ID")?, ESCAPED);
            let builder = MicrosoftAzureBuilder::new()
                .with_tenant_id(tenant.to_string())
                .with_client_id(variables.required("AZURE_CLIENT_ID")?);
            Ok::<_, StoreError>(match self.url("AZURE_AUTHORITY_HOST")? {
                Some(url) => builder.with_authority_host(url),
                None => builder,
            })
        };
        if let Some(key) = variables.word("AZURE_STORAGE_KEY")? {
            return Ok(("access_key", builder.with_access_key(key)));
        }
        if let Some(token) = variables.word("AZURE_STORAGE_SAS_TOKEN")? {
            return Ok((
                "sas_token",
                builder.with_config(AzureConfigKey::SasKey, token),
            ));
        }
        if let Some(secret) = variables.get("AZURE_CLIENT_SECRET") {
            return Ok(("client_secret", application()?.with_client_secret(secret)));
        }
        if let Some(file) = variables.get("AZURE_FEDERATED_TOKEN_FILE") {
            variables::read(file)?;
            return Ok((
                "workload_identity",
                application()?.with_federated_token_file(file),
            ));
        }
        self.allow_instance("AZURE_STORAGE_ACCOUNT and AZURE_STORAGE_KEY")?;
        if let Some(id) = variables.get("AZURE_CLIENT_ID") {
            builder = builder.with_client_id(id);
        }
        if let Some(url) = self.url("IDENTITY_ENDPOINT")? {
            builder = builder.with_msi_endpoint(url);
        }
        Ok(("managed_identity", builder))
    }

    fn allow_instance(&self, expected: &str) -> Result<(), StoreError> {
        if self.config.remote_log_storage_instance_credentials {
            return Ok(());
        }
        Err(self.variables.invalid(&format!(
            "no credentials for the object store: provide {expected}, or set \
             remote.log.storage.instance.credentials = true"
        )))
    }

    /// The configured endpoint, unless the bucket is a restore source at another provider.
    fn endpoint(&self) -> Option<&str> {
        match self.config.remote_url().map(Location::parse) {
            Some(Ok(Location::Bucket(own))) if own.provider != self.bucket.provider => None,
            _ => self.config.remote_log_storage_endpoint.as_deref(),
        }
    }

    fn url(&self, name: &str) -> Result<Option<String>, StoreError> {
        self.variables
            .get(name)
            .map(|it| web_url(name, it))
            .transpose()
    }
}

/// Normalizes a URL as the signatures do. The library panics unless both parsers accept it.
fn web_url(name: &str, text: &str) -> Result<String, StoreError> {
    let url = url::Url::parse(text).ok().filter(|url| {
        matches!(url.scheme(), "http" | "https")
            && !text.contains(['@', '?', '#'])
            && url.as_str().parse::<Uri>().is_ok()
    });
    let url = url.ok_or_else(|| {
        StoreError::Invalid(format!("{name} is not a URL of the form https://HOST:PORT"))
    })?;
    Ok(url.as_str().trim_end_matches('/').to_owned())
}

impl Account {
    pub(super) fn lister(&self) -> &dyn PaginatedListStore {
        match &self.api {
            Api::S3 { library, .. } => library,
            Api::Google { library, .. } => library,
            Api::Azure { library, .. } => library,
        }
    }

    /// Begins a request for an object.
    pub(super) fn request(&self, method: Method, name: &str) -> Builder {
        let url = format!("{}/{}", self.bucket_url, utf8_percent_encode(name, ESCAPED));
        Request::builder().method(method).uri(url)
    }

    /// Builds an upload with a CRC that the server verifies. May read all `parts`, so it blocks.
    pub(super) fn upload(
        &self,
        name: &str,
        mut parts: Vec<Bytes>,
        known_crc: Option<u32>,
    ) -> hyper::http::Result<HttpRequest> {
        let crc32c = || {
            let append = |crc, part: &Bytes| crc32c_append(crc, part);
            let crc = known_crc.unwrap_or_else(|| parts.iter().fold(0, append));
            BASE64_STANDARD.encode(crc.to_be_bytes())
        };
        let put = self
            .request(Method::PUT, name)
            .header(CONTENT_TYPE, "application/octet-stream");
        let request = match &self.api {
            Api::S3 { .. } => put.header("x-amz-checksum-crc32c", crc32c()),
            Api::Azure { .. } => {
                let mut crc = crc_fast::Digest::new(crc_fast::CrcAlgorithm::Crc64Nvme);
                parts.iter().for_each(|it| crc.update(it));
                let crc = BASE64_STANDARD.encode(crc.finalize().to_le_bytes());
                put.header("x-ms-content-crc64", crc)
                    .header("x-ms-blob-type", "BlockBlob")
            }
            Api::Google { upload_url, .. } => {
                let boundary = format!("{:032x}", rand::random::<u128>());
                let metadata = serde_json::json!({ "name": name, "crc32c": crc32c() });
                let head = format!(
                    "--{boundary}\r\nContent-Type: application/json\r\n\r\n{metadata}\r\n\
                     --{boundary}\r\nContent-Type: application/octet-stream\r\n\r\n"
                );
                parts.insert(0, head.into());
                parts.push(format!("\r\n--{boundary}--\r\n").into());
                Request::post(upload_url).header(
                    CONTENT_TYPE,
                    format!("multipart/related; boundary={boundary}"),
                )
            }
        };
        let body = HttpRequestBody::from(PutPayload::from_iter(parts));
        request
            .header(CONTENT_LENGTH, body.content_length())
            .body(body)
    }

    /// Signs a request, after fetching a token if necessary.
    pub(super) async fn authorize(&self, request: &mut HttpRequest) -> Result<(), Failure> {
        match &self.api {
            Api::S3 { library, region } => {
                let credential = library.credentials().get_credential().await?;
                // The signature covers the CRC, which costs a fraction of the payload's SHA-256.
                AwsAuthorizer::new(&credential, "s3", region)
                    .with_sign_payload(false)
                    .try_authorize(request, None)?;
            }
            Api::Google { library, .. } => {
                let credential = library.credentials().get_credential().await?;
                let value = HeaderValue::try_from(format!("Bearer {}", credential.bearer))
                    .map_err(|_| Failure::transient("the access token is malformed".to_owned()))?;
                request.headers_mut().insert(AUTHORIZATION, value);
            }
            Api::Azure { library, name } => {
                let credential = library.credentials().get_credential().await?;
                AzureAuthorizer::new(&credential, name).try_authorize(request)?;
            }
        }
        Ok(())
    }
}
