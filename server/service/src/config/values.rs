//! Converts the values of settings from and to text.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::net::{IpAddr, ToSocketAddrs};
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use crate::security::{Provider, Secret, validate_role};

/// What is shown instead of a secret.
pub(super) const HIDDEN: &str = "********";

/// The text form of values of type `T`.
pub(super) trait Form<T> {
    /// Parses `text`, or returns a description of the expected form that does not quote it.
    fn parse(&self, text: &str) -> Result<T, String>;

    fn show(&self, value: &T) -> String;
}

/// `true` or `false`, in any case.
pub(super) struct Flag;

impl Form<bool> for Flag {
    fn parse(&self, text: &str) -> Result<bool, String> {
        text.to_ascii_lowercase().parse().map_err(|_| "true or false".to_owned())
    }

    fn show(&self, value: &bool) -> String {
        value.to_string()
    }
}

/// An integer that is stored as 0 if it is negative.
pub(super) struct OffUnlessPositive;

impl Form<u64> for OffUnlessPositive {
    fn parse(&self, text: &str) -> Result<u64, String> {
        let number = text.parse::<i64>().map_err(|_| "an integer, or 0 to turn it off")?;
        Ok(number.try_into().unwrap_or(0))
    }

    fn show(&self, value: &u64) -> String {
        value.to_string()
    }
}

/// An integer in an inclusive range.
pub(super) struct Range<T>(pub(super) T, pub(super) T);

impl<T: FromStr + Display + PartialOrd> Form<T> for Range<T> {
    fn parse(&self, text: &str) -> Result<T, String> {
        let Self(min, max) = self;
        let value = text.parse().ok().filter(|value| min <= value && value <= max);
        value.ok_or_else(|| format!("an integer from {min} to {max}"))
    }

    fn show(&self, value: &T) -> String {
        value.to_string()
    }
}

/// A whole number of a unit, with a special value for no limit.
#[derive(Clone, Copy)]
pub(super) struct Amount {
    unit: u64,
    min: u64,
    max: u64,
    /// The number that means no limit. If it is 0, so does -1.
    unlimited: Option<i64>,
}

/// A number of items or bytes.
pub(super) const COUNT: Amount = Amount { unit: 1, min: 0, max: i64::MAX.unsigned_abs(), unlimited: None };
/// A size that is stored in bytes.
pub(super) const MEBIBYTES: Amount = Amount { unit: 1 << 20, max: 1 << 40, ..COUNT };
/// Times that are stored as a [`Duration`].
pub(super) const MILLISECONDS: Amount = Amount { max: 1 << 40, ..COUNT };
pub(super) const SECONDS: Amount = Amount { unit: 1_000, max: i32::MAX as u64, ..COUNT };
pub(super) const MINUTES: Amount = Amount { unit: 60_000, ..SECONDS };

impl Amount {
    pub(super) const fn min(self, min: u64) -> Self {
        Self { min, ..self }
    }

    pub(super) const fn max(self, max: u64) -> Self {
        Self { max, ..self }
    }

    /// Makes `number`, which is 0 or -1, stand for the maximum of the stored type.
    pub(super) const fn unlimited_at(self, number: i64) -> Self {
        Self { unlimited: Some(number), min: (number + 1).unsigned_abs(), ..self }
    }
}

impl Form<u64> for Amount {
    fn parse(&self, text: &str) -> Result<u64, String> {
        let Some(unlimited) = self.unlimited else {
            return Ok(Range(self.min, self.max).parse(text)? * self.unit);
        };
        if Range(-1, unlimited).parse(text).is_ok() {
            return Ok(u64::MAX);
        }
        let limited = Self { unlimited: None, ..*self };
        limited.parse(text).map_err(|expected| format!("{expected}, or {unlimited} for no limit"))
    }

    fn show(&self, value: &u64) -> String {
        match self.unlimited {
            Some(unlimited) if *value == u64::MAX => unlimited.to_string(),
            _ => (value / self.unit).to_string(),
        }
    }
}

impl Form<usize> for Amount {
    fn parse(&self, text: &str) -> Result<usize, String> {
        Form::<u64>::parse(self, text).map(|value| value.try_into().unwrap_or(usize::MAX))
    }

    fn show(&self, value: &usize) -> String {
        self.show(&if *value == usize::MAX { u64::MAX } else { *value as u64 })
    }
}

impl Form<Duration> for Amount {
    fn parse(&self, text: &str) -> Result<Duration, String> {
        let millis: u64 = self.parse(text)?;
        Ok(if millis == u64::MAX { Duration::MAX } else { Duration::from_millis(millis) })
    }

    fn show(&self, value: &Duration) -> String {
        self.show(&u64::try_from(value.as_millis()).unwrap_or(u64::MAX))
    }
}

/// An [`Amount`] that is stored as `None` if it is 0 or -1.
pub(super) struct ZeroIsNone(pub(super) Amount);

impl<T> Form<Option<T>> for ZeroIsNone
where
    Amount: Form<T>,
{
    fn parse(&self, text: &str) -> Result<Option<T>, String> {
        let is_limited = Range(-1, 0).parse(text).is_err();
        is_limited.then(|| self.0.unlimited_at(0).parse(text)).transpose()
    }

    fn show(&self, value: &Option<T>) -> String {
        value.as_ref().map_or_else(|| "0".to_owned(), |value| self.0.show(value))
    }
}

/// A rate that is stored as 0 if it has no limit.
pub(super) struct Rate;

impl Form<u64> for Rate {
    fn parse(&self, text: &str) -> Result<u64, String> {
        ZeroIsNone(COUNT).parse(text).map(Option::unwrap_or_default)
    }

    fn show(&self, value: &u64) -> String {
        value.to_string()
    }
}

/// A finite number that may have a fraction.
pub(super) struct Decimal;

impl Form<f64> for Decimal {
    fn parse(&self, text: &str) -> Result<f64, String> {
        text.parse()
            .ok()
            .filter(|value: &f64| value.is_finite())
            .ok_or_else(|| "a number, such as 0.5".into())
    }

    fn show(&self, value: &f64) -> String {
        value.to_string()
    }
}

/// One of several words, in any case.
pub(super) struct Choice<'a, T>(pub(super) &'a [(&'static str, T)]);

impl<T: Clone + PartialEq> Form<T> for Choice<'_, T> {
    fn parse(&self, text: &str) -> Result<T, String> {
        let found = self.0.iter().find(|(word, _)| word.eq_ignore_ascii_case(text));
        let expected =
            || format!("one of {}", self.0.iter().map(|pair| pair.0).collect::<Vec<_>>().join(", "));
        found.map(|(_, value)| value.clone()).ok_or_else(expected)
    }

    fn show(&self, value: &T) -> String {
        self.0.iter().find(|(_, other)| other == value).map_or("", |(word, _)| word).to_owned()
    }
}

/// Up to a number of ASCII letters, digits and the given punctuation.
pub(super) struct Name(pub(super) usize, pub(super) &'static str);

impl Form<String> for Name {
    fn parse(&self, text: &str) -> Result<String, String> {
        let Self(max, punctuation) = *self;
        let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || punctuation.contains(letter);
        if (1..=max).contains(&text.len()) && text.chars().all(is_allowed) {
            return Ok(text.to_owned());
        }
        Err(format!("1 to {max} ASCII letters, digits or characters from `{punctuation}`"))
    }

    fn show(&self, value: &String) -> String {
        value.clone()
    }
}

/// An IP address or a host name, without a port.
pub(super) struct Host;

impl Form<String> for Host {
    fn parse(&self, text: &str) -> Result<String, String> {
        let address = text.trim_matches(['[', ']']).parse::<IpAddr>().map(|address| address.to_string());
        let host = address.or_else(|_| Name(253, "-_.").parse(text));
        host.map_err(|_| "an IP address or a host name, without a scheme or port".to_owned())
    }

    fn show(&self, value: &String) -> String {
        value.clone()
    }
}

impl Form<IpAddr> for Host {
    fn parse(&self, text: &str) -> Result<IpAddr, String> {
        let host: String = self.parse(text)?;
        let addresses = (host, 0).to_socket_addrs().into_iter().flatten().map(|address| address.ip());
        addresses
            .min_by_key(IpAddr::is_ipv6)
            .ok_or_else(|| "an IP address, or a host name that has one".into())
    }

    fn show(&self, value: &IpAddr) -> String {
        value.to_string()
    }
}

/// A list of TLS versions, stored as whether it includes 1.2.
pub(super) struct TlsVersions;

impl Form<bool> for TlsVersions {
    fn parse(&self, text: &str) -> Result<bool, String> {
        match Vec::from_iter(items(text).collect::<BTreeSet<_>>())[..] {
            ["TLSv1.3"] => Ok(false),
            ["TLSv1.2", "TLSv1.3"] => Ok(true),
            _ => Err("`TLSv1.3` or `TLSv1.3,TLSv1.2`".to_owned()),
        }
    }

    fn show(&self, allows_tls12: &bool) -> String {
        if *allows_tls12 { "TLSv1.3,TLSv1.2" } else { "TLSv1.3" }.to_owned()
    }
}

/// Text that is not empty.
pub(super) struct Text;

impl Form<String> for Text {
    fn parse(&self, text: &str) -> Result<String, String> {
        if text.is_empty() { Err("a value that is not empty".to_owned()) } else { Ok(text.to_owned()) }
    }

    fn show(&self, value: &String) -> String {
        value.clone()
    }
}

impl Form<PathBuf> for Text {
    fn parse(&self, text: &str) -> Result<PathBuf, String> {
        Ok(text.into())
    }

    fn show(&self, value: &PathBuf) -> String {
        value.display().to_string()
    }
}

impl Form<Secret> for Text {
    fn parse(&self, text: &str) -> Result<Secret, String> {
        Ok(Secret(text.to_owned()))
    }

    fn show(&self, _: &Secret) -> String {
        HIDDEN.to_owned()
    }
}

/// One or more URLs. They are shown as they are, so they must not contain credentials.
pub(super) struct Urls;

impl Form<String> for Urls {
    fn parse(&self, text: &str) -> Result<String, String> {
        if text.contains(['@', '?']) {
            return Err(
                "URLs that contain neither `@` nor `?` (credentials have their own settings)".to_owned()
            );
        }
        Ok(text.to_owned())
    }

    fn show(&self, value: &String) -> String {
        value.clone()
    }
}

/// Another form, or the empty text for `None`.
pub(super) struct Optional<F>(pub(super) F);

impl<T, F: Form<T>> Form<Option<T>> for Optional<F> {
    fn parse(&self, text: &str) -> Result<Option<T>, String> {
        let value = (!text.is_empty()).then(|| self.0.parse(text));
        value.transpose().map_err(|expected| format!("{expected}, or nothing"))
    }

    fn show(&self, value: &Option<T>) -> String {
        value.as_ref().map_or_default(|value| self.0.show(value))
    }
}

/// Returns the items of a comma-separated list.
fn items(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|item| !item.is_empty())
}

/// Values of another form, separated by commas.
pub(super) struct List<F>(pub(super) F);

impl<T: Ord, F: Form<T>> Form<BTreeSet<T>> for List<F> {
    fn parse(&self, text: &str) -> Result<BTreeSet<T>, String> {
        let values = items(text).map(|item| self.0.parse(item)).collect::<Result<_, _>>();
        values.map_err(|expected| format!("{expected}, separated by commas"))
    }

    fn show(&self, values: &BTreeSet<T>) -> String {
        values.iter().map(|value| self.0.show(value)).collect::<Vec<_>>().join(",")
    }
}

/// The origin of a web page, or `*` for all.
pub(super) struct Origin;

impl Form<String> for Origin {
    fn parse(&self, text: &str) -> Result<String, String> {
        let text = text.trim_end_matches('/').to_ascii_lowercase();
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.:[]".contains(&byte);
        let is_part = |part: &str| !part.is_empty() && part.bytes().all(is_allowed);
        match text.split_once("://") {
            // Browsers omit the default port.
            Some(("http", host)) if is_part(host) => Ok(text.trim_end_matches(":80").to_owned()),
            Some(("https", host)) if is_part(host) => Ok(text.trim_end_matches(":443").to_owned()),
            Some((scheme, host)) if is_part(scheme) && is_part(host) => Ok(text),
            None if text == "*" => Ok(text),
            _ => Err("`*` or origins such as `https://shop.example:8443`".to_owned()),
        }
    }

    fn show(&self, value: &String) -> String {
        value.clone()
    }
}

/// The class of one of Pulsar's authentication providers, with or without its package.
pub(super) struct ProviderClass;

impl Form<Provider> for ProviderClass {
    fn parse(&self, text: &str) -> Result<Provider, String> {
        let is_named = |provider: &Provider| {
            [provider.class(), provider.name()].iter().any(|name| name.eq_ignore_ascii_case(text))
        };
        let expected = || format!("any of Pulsar's {}", Provider::ALL.map(Provider::name).join(", "));
        Provider::ALL.into_iter().find(is_named).ok_or_else(expected)
    }

    fn show(&self, value: &Provider) -> String {
        value.class().to_owned()
    }
}

/// Roles, separated by commas.
pub(super) struct Roles;

impl Form<BTreeSet<String>> for Roles {
    fn parse(&self, text: &str) -> Result<BTreeSet<String>, String> {
        let is_valid = |role: &str| validate_role(role).is_ok() && !role.contains(['"', '[', ']']);
        let roles = items(text).map(|role| is_valid(role).then(|| role.to_owned())).collect::<Option<_>>();
        roles.ok_or_else(|| {
            "roles of at most 256 bytes, separated by commas, without quotes or brackets".into()
        })
    }

    fn show(&self, value: &BTreeSet<String>) -> String {
        value.iter().map(String::as_str).collect::<Vec<_>>().join(",")
    }
}
