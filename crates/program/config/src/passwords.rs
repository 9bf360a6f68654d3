//! Finds a password in the address of a store, so that a daemon can refuse a file that shows it to all users.

/// Whether a URL, a list of URLs, or the pairs of psql contain a password.
pub(super) fn has_password(address: &str) -> bool {
    let compact = address.replace(' ', "").to_ascii_lowercase();
    // The URL of a Unix socket of Redis has its password in the parameter `pass`.
    let has_parameter =
        ["password=", "?pass=", "&pass="].iter().any(|name| compact.contains(*name));
    has_parameter || compact.split("://").skip(1).any(has_password_in_login)
}

/// `rest` is what follows the scheme of a URL.
fn has_password_in_login(rest: &str) -> bool {
    let authority = rest.split(['/', '?']).next().unwrap_or_default();
    let login = authority.rsplit_once('@').map_or("", |(login, _)| login);
    login.split_once(':').is_some_and(|(_, password)| !password.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_address_with_a_password_has_one() {
        for (address, expected) in [
            ("redis://:hush@host", true),
            ("redis://one:6379,redis://user:hush@two:6379", true),
            ("unix:///run/redis.sock?db=1&pass=hush", true),
            ("postgres://host/shop?password=hush", true),
            ("host=db password = hush", true),
            ("redis://one:6379,redis://user@two:6379", false),
            ("postgres://host:5432/shop?user=ann@shop", false),
            ("host=db passfile=/etc/aft/pgpass", false),
            ("/var/lib/aft", false),
        ] {
            assert_eq!(has_password(address), expected, "{address}");
        }
    }
}
