//! Isolates scripts that run concurrently on one broker: client ids, first topic levels and group
//! names get a unique prefix.

use std::sync::atomic::{AtomicU32, Ordering};

/// A prefix that is added to names when sending and removed when receiving.
#[derive(Clone, Debug)]
pub struct Prefix(String);

static COUNT: AtomicU32 = AtomicU32::new(0);

impl Prefix {
    /// A prefix that is unique in this process. It is short, because 3.1 limits client ids to 23
    /// bytes.
    pub fn next() -> Self {
        let number = COUNT.fetch_add(1, Ordering::Relaxed);
        Self(format!("{number:x}."))
    }

    /// For scripts that run alone.
    pub fn none() -> Self {
        Self(String::new())
    }

    /// The prefix as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Prefixes a client id, unless it is empty and the broker assigns one.
    pub fn id(&self, id: &[u8]) -> Vec<u8> {
        if id.is_empty() {
            return Vec::new();
        }
        self.before(id)
    }

    /// Prefixes a topic, unless it is empty or starts with `$`.
    pub fn topic(&self, topic: &[u8]) -> Vec<u8> {
        match topic.first() {
            None | Some(b'$') => topic.to_vec(),
            Some(_) => self.before(topic),
        }
    }

    /// Prefixes a filter, which may be shared.
    ///
    /// # Errors
    /// The filter starts with a wildcard and cannot be prefixed.
    pub fn filter(&self, filter: &[u8]) -> Result<Vec<u8>, String> {
        if let Some(share) = filter.strip_prefix(b"$share/") {
            let slash = share.iter().position(|byte| *byte == b'/');
            let (group, inner) = share.split_at(slash.unwrap_or(share.len()));
            let mut out = b"$share/".to_vec();
            out.extend(self.id(group));
            if let Some(inner) = inner.strip_prefix(b"/") {
                out.push(b'/');
                out.extend(self.filter(inner)?);
            }
            return Ok(out);
        }
        let is_wild = matches!(filter, [b'#' | b'+'] | [b'+', b'/', ..]);
        if is_wild && !self.0.is_empty() {
            return Err("a filter that begins with a wildcard needs `# alone`".to_owned());
        }
        Ok(self.topic(filter))
    }

    /// Removes the prefix from a topic.
    pub fn off<'a>(&self, topic: &'a [u8]) -> &'a [u8] {
        topic.strip_prefix(self.0.as_bytes()).unwrap_or(topic)
    }

    fn before(&self, name: &[u8]) -> Vec<u8> {
        [self.0.as_bytes(), name].concat()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_prefixed_and_the_prefix_taken_off() {
        let prefix = Prefix("7.".to_owned());
        for (filter, prefixed) in [
            ("a/#", "7.a/#"),
            ("/a", "7./a"),
            ("$SYS/#", "$SYS/#"),
            ("$share/g/a/+", "$share/7.g/7.a/+"),
            ("$share//a", "$share//7.a"),
            ("$share/g", "$share/7.g"),
            ("", ""),
        ] {
            assert_eq!(
                prefix.filter(filter.as_bytes()).unwrap(),
                prefixed.as_bytes()
            );
        }
        assert!(prefix.filter(b"+/a").is_err());
        assert!(prefix.filter(b"$share/g/#").is_err());
        assert_eq!(prefix.off(b"7.a/b"), b"a/b");
        assert_eq!(prefix.off(b"$SYS/x"), b"$SYS/x");
    }
}
