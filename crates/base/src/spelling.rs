//! Suggests the closest known name for a misspelled one.

/// Returns the name closest to `typed`; `None` if it matches exactly or needs too many edits.
pub fn nearest<'a>(typed: &str, names: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let slips_max = (typed.len() / 3).clamp(1, 3);
    let small = typed.to_lowercase();
    let slips = |name: &str| strsim::osa_distance(&small, &name.to_lowercase());
    let alike = names.filter(|name| name.len().abs_diff(typed.len()) <= slips_max);
    let (slips, name) = alike.map(|name| (slips(name), name)).min()?;
    (slips <= slips_max && name != typed).then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_close_misspelling_gets_a_suggestion() {
        let near = |typed| nearest(typed, ["orders", "orders-eu", "payments"].into_iter());
        for typed in ["order", "odrers", "ORDERS", "orders "] {
            assert_eq!(near(typed), Some("orders"), "{typed}");
        }
        assert_eq!(near("orders_eu"), Some("orders-eu"));
        for typed in ["", "audit", "orders"] {
            assert_eq!(near(typed), None, "{typed}");
        }
    }
}
