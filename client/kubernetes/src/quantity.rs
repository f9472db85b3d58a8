//! Sizes as Kubernetes writes them: a number with a suffix or an exponent.

use serde::{Deserialize, Serialize};

const BINARY: [&str; 7] = ["", "Ki", "Mi", "Gi", "Ti", "Pi", "Ei"];
/// Steps of a thousand, from 10⁻⁹.
const DECIMAL: [&str; 10] = ["n", "u", "m", "", "k", "M", "G", "T", "P", "E"];

/// The capacity of a volume, or the request of a claim.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Storage {
    /// The size, such as `10Gi`.
    pub storage: String,
}

impl Storage {
    /// Returns `None` if the size is missing, malformed or too large.
    pub fn bytes(&self) -> Option<u64> {
        let suffix = self.storage.trim_start_matches(|c: char| c.is_ascii_digit() || c == '.' || c == '+');
        let number: f64 = self.storage.strip_suffix(suffix)?.parse().ok()?;
        let power =
            |units: &[&str], first: i32| (first..).zip(units).find(|(_, it)| **it == suffix).map(|(at, _)| at);
        let factor = match (power(&BINARY, 0), power(&DECIMAL, -3)) {
            (Some(power), _) => 1024_f64.powi(power),
            (_, Some(power)) => 1000_f64.powi(power),
            _ => 10_f64.powi(suffix.strip_prefix(['e', 'E'])?.parse().ok()?),
        };
        format!("{:.0}", number * factor).parse().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(text: &str) -> Option<u64> {
        Storage { storage: text.into() }.bytes()
    }

    #[test]
    fn each_form_of_a_quantity_gives_its_bytes() {
        let texts = ["7", "16Mi", "100Ti", "2k", "1.500G", "1E", "12e6", "1181116006400m"];
        let sizes = [7, 16 << 20, 100 << 40, 2000, 1_500_000_000, 10_u64.pow(18), 12_000_000, 1_181_116_006];
        assert_eq!(texts.map(bytes), sizes.map(Some));
        assert_eq!(["", "Gi", "-1", "1GB", "16Ei", "1e999"].map(bytes), [None; 6]);
    }
}
