//! Maps a client certificate to a user, by the rules of nats-server.

use super::tls::{CertificateNames, Subject};
use super::{Access, ConnectionType, User};

impl Access {
    /// Matches alternative names first, then the distinguished name in order, then in any order.
    pub fn user_of_certificate(
        &self,
        names: &CertificateNames,
        transport: impl Into<ConnectionType>,
    ) -> Option<&User> {
        let transport = transport.into();
        let users = || self.users.iter().filter(|user| user.ways.has(transport));
        let named = |name: &String| users().find(|user| user.name == *name);
        if let Some(user) = names.alternatives.iter().find_map(named) {
            return Some(user);
        }
        let subject = names.subject.as_ref()?;
        let known = || {
            let subjects = users().map(|user| (user, parse_subject(&user.name)));
            subjects.filter_map(|(user, subject)| Some((user, subject?)))
        };
        let same = |other: &Subject| {
            other.len() == subject.len()
                && other.iter().zip(subject).all(|(one, other)| is_same_set(one, other))
        };
        let alike = |other: &Subject| is_permutation(other, subject, |one, other| is_same_set(one, other));
        let by = |fits: &dyn Fn(&Subject) -> bool| {
            known().find(|(_, subject)| fits(subject)).map(|(user, _)| user)
        };
        by(&same).or_else(|| by(&alike))
    }
}

/// Whether the elements of both slices can be paired one to one.
fn is_permutation<T>(one: &[T], other: &[T], same: impl Fn(&T, &T) -> bool) -> bool {
    let mut taken = vec![false; other.len()];
    one.len() == other.len()
        && one.iter().all(|item| {
            let place = (0..other.len()).find(|&place| !taken[place] && same(item, &other[place]));
            place.is_some_and(|place| !std::mem::replace(&mut taken[place], true))
        })
}

fn is_same_set(one: &[(String, String)], other: &[(String, String)]) -> bool {
    is_permutation(one, other, |(key, value), (other_key, other_value)| {
        key.eq_ignore_ascii_case(other_key) && value == other_value
    })
}

/// A distinguished name as text (RFC 4514): `CN=orders,OU=shop+L=Ulm,O=Example`.
fn parse_subject(text: &str) -> Option<Subject> {
    let mut subject = vec![Vec::new()];
    let (mut key, mut value, mut rest) = (None, Vec::new(), text.as_bytes());
    // Trailing spaces count only if they are escaped.
    let mut escaped_bytes = 0;
    let take = |value: &mut Vec<u8>, escaped_bytes: &mut usize| {
        value.truncate(value.trim_ascii_end().len().max(std::mem::take(escaped_bytes)));
        String::from_utf8(std::mem::take(value)).ok()
    };
    loop {
        match rest.split_off_first() {
            Some(b'=') if key.is_none() => key = Some(take(&mut value, &mut escaped_bytes)?),
            end @ (None | Some(b',' | b';' | b'+')) => {
                let key = key.take().filter(|key| !key.is_empty())?;
                subject.last_mut()?.push((key, take(&mut value, &mut escaped_bytes)?));
                match end {
                    None => return Some(subject),
                    Some(b'+') => {}
                    Some(_) => subject.push(Vec::new()),
                }
            }
            Some(b'\\') => {
                let digit = |place: usize| char::from(*rest.get(place)?).to_digit(16);
                let pair = digit(0).zip(digit(1)).map(|(high, low)| ((high << 4 | low) as u8, 2));
                let (byte, length) = pair.unwrap_or((*rest.first()?, 1));
                value.push(byte);
                (rest, escaped_bytes) = (&rest[length..], value.len());
            }
            Some(b' ') if value.is_empty() => {}
            Some(&byte) => value.push(byte),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::Transport;
    use crate::auth::{Credential, Secret};

    fn access(users: &[&str]) -> Access {
        let mut access = Access::default();
        for name in users {
            access.add_user(User::new(name, Credential::Password(Secret::new("")), 0));
        }
        access
    }

    fn found(users: &[&str], alternatives: &[&str], subject: &str) -> Option<String> {
        let alternatives = alternatives.iter().map(|name| (*name).to_owned()).collect();
        let names = CertificateNames { alternatives, subject: parse_subject(subject) };
        access(users).user_of_certificate(&names, Transport::Tcp).map(|user| user.name.clone())
    }

    #[test]
    fn a_certificate_stands_for_the_user_that_it_names() {
        for (users, alternatives, subject, expected) in [
            (&["ann@x.org", "b.org"][..], &["b.org", "ann@x.org"][..], "CN=ann", Some("b.org")),
            (&["CN=ann,O=x"], &["c.org"], "CN=ann,O=x", Some("CN=ann,O=x")),
            (&["cn=ann, O=x"], &[], "CN=ann,O=x", Some("cn=ann, O=x")),
            (&["O=x,CN=ann"], &[], "CN=ann,O=x", Some("O=x,CN=ann")),
            (&["O=x,CN=ann", "CN=ann,O=x"], &[], "CN=ann,O=x", Some("CN=ann,O=x")),
            (&["OU=b+CN=a,O=x"], &[], "CN=a+OU=b,O=x", Some("OU=b+CN=a,O=x")),
            (&["CN=a\\,b"], &[], "CN=a\\2cb", Some("CN=a\\,b")),
            (&["CORP\\svc=a", "CN=J\\C3\\BCrgen"], &[], "CN=Jürgen", Some("CN=J\\C3\\BCrgen")),
            // A repeated attribute does not match two different ones.
            (&["CN=a,CN=b"], &[], "CN=a,CN=a", None),
            (&["CN=a,CN=a"], &[], "CN=a,CN=b", None),
            (&["CN=ann"], &[], "CN=Ann", None),
            (&["CN=ann"], &[], "CN=ann,O=x", None),
            (&["ann"], &[], "CN=ann", None),
        ] {
            let found = found(users, alternatives, subject);
            assert_eq!(found.as_deref(), expected, "{users:?} {alternatives:?} {subject}");
        }
    }
}
