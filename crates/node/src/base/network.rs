//! IP networks as users write them.

use std::net::IpAddr;

use ipnet::{IpNet, Ipv6Net};

/// Parses an address or a network, and returns it in the form in which addresses are compared.
pub(crate) fn parse(text: &str) -> Option<IpNet> {
    let network = parse_as_written(text)?.trunc();
    let address = network.addr().to_canonical();
    if address == network.addr() {
        return Some(network);
    }
    IpNet::new(address, network.prefix_len().checked_sub(96)?).ok()
}

/// Parses an address or a network. The numbers of a network may have leading zeros, which do not make
/// them octal.
pub(crate) fn parse_as_written(text: &str) -> Option<IpNet> {
    if let Ok(address) = text.parse::<IpAddr>() {
        return Some(address.into());
    }
    let numbers = text.split_inclusive(['.', ':', '/']);
    let text = String::from_iter(numbers.map(without_leading_zeros));
    if let Ok(network) = text.parse() {
        return Some(network);
    }
    parse_with_empty_gap(&text).map(IpNet::V6)
}

/// Parses an IPv6 network that has all eight groups and also a `::`, which then stands for no group.
fn parse_with_empty_gap(text: &str) -> Option<Ipv6Net> {
    let groups = match text.split_once("::")? {
        ("", after) => after.to_owned(),
        (before, after) => format!("{before}:{after}"),
    };
    if groups.contains("::") {
        return None;
    }
    groups.parse().ok()
}

/// Removes the zeros that precede another digit at the start of `number`.
fn without_leading_zeros(mut number: &str) -> &str {
    while let Some(rest) = number.strip_prefix('0')
        && rest.starts_with(|it: char| it.is_ascii_hexdigit())
    {
        number = rest;
    }
    number
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leading_zeros_in_a_network_are_ignored() {
        for (text, expected) in [
            ("192.168.010.000/24", Some("192.168.10.0/24")),
            ("0.0.0.0/0", Some("0.0.0.0/0")),
            ("100.0.0.100/32", Some("100.0.0.100/32")),
            ("2001:0db8:0000::/48", Some("2001:db8::/48")),
            ("::ffff:010.000.0.0/104", Some("10.0.0.0/8")),
            ("010.0.0.1", None),
            ("0x10.0.0.0/8", None),
        ] {
            let found = parse(text).map(|network| network.to_string());
            assert_eq!(found.as_deref(), expected, "{text}");
        }
    }

    #[test]
    fn a_gap_in_an_ipv6_network_may_stand_for_no_group() {
        for (text, expected) in [
            ("2001:db8:1:2::0:0:0:0/64", Some("2001:db8:1:2::/64")),
            ("2001:db8:0:0:0:0:0::1/128", Some("2001:db8::1/128")),
            ("::1:2:3:4:5:6:7:8/128", Some("1:2:3:4:5:6:7:8/128")),
            ("0:0:0:0:0::ffff:10.0.0.0/104", Some("10.0.0.0/8")),
            ("1:2:3:4::5:6:7:8:9/64", None),
            ("1::2::3/64", None),
            ("1:::2/64", None),
        ] {
            let found = parse(text).map(|network| network.to_string());
            assert_eq!(found.as_deref(), expected, "{text}");
        }
    }
}
