//! Keeps the S3 client away from the metadata service of the machine, if the environment says so.

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key};

use crate::OpenError;

/// Amazon's own clients honour this variable. The S3 client does not know it.
const METADATA_DISABLED: &str = "AWS_EC2_METADATA_DISABLED";

/// The sources of credentials that the S3 client prefers to the metadata service, each with the options that select it.
const OTHER_SOURCES: [&[Key]; 5] = [
    &[Key::AccessKeyId],
    &[Key::SecretAccessKey],
    &[Key::WebIdentityTokenFile, Key::RoleArn],
    &[Key::ContainerCredentialsRelativeUri],
    &[Key::ContainerCredentialsFullUri, Key::ContainerAuthorizationTokenFile],
];

/// Checks that a client with these options has a source of credentials that it may ask.
///
/// # Errors
/// [`OpenError::Unusable`] if only the metadata service remains, and `AWS_EC2_METADATA_DISABLED` is `true`.
pub fn check_credential_source(builder: &AmazonS3Builder) -> Result<(), OpenError> {
    let is_disabled =
        std::env::var(METADATA_DISABLED).is_ok_and(|value| value.eq_ignore_ascii_case("true"));
    let is_selected =
        |keys: &&[Key]| keys.iter().all(|key| builder.get_config_value(key).is_some());
    if !is_disabled || OTHER_SOURCES.iter().any(is_selected) {
        return Ok(());
    }
    Err(OpenError::Unusable(format!(
        "no credentials for S3: the environment has none, and {METADATA_DISABLED} rules out the role of the machine. Set \
         AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or give the container a role"
    )))
}
