//! Reads the products that AWS's Price List API returns as JSON texts.

use serde_json::Value;

/// With a type and a region, these leave one EC2 product: no licensed software, dedicated hardware or reservation.
pub const PLAIN_LINUX: [(&str, &str); 6] = [
    ("operatingSystem", "Linux"),
    ("preInstalledSw", "NA"),
    ("operation", "RunInstances"),
    ("tenancy", "Shared"),
    ("capacitystatus", "Used"),
    ("marketoption", "OnDemand"),
];

/// The lowest On-Demand price among the products, or among those that have `usage_type` after their region's prefix.
/// A product with a price of zero isn't for sale.
pub fn on_demand(products: &[String], usage_type: Option<&str>, currency: &str) -> Option<f64> {
    let products = products
        .iter()
        .filter_map(|product| serde_json::from_str::<Value>(product).ok());
    let wanted =
        products.filter(|product| usage_type.is_none_or(|wanted| has_usage_type(product, wanted)));
    wanted
        .filter_map(|product| price(&product, currency))
        .reduce(f64::min)
}

fn has_usage_type(product: &Value, wanted: &str) -> bool {
    let usage = product["product"]["attributes"]["usagetype"]
        .as_str()
        .unwrap_or_default();
    usage == wanted
        || usage
            .split_once('-')
            .is_some_and(|(_, rest)| rest == wanted)
}

fn price(product: &Value, currency: &str) -> Option<f64> {
    let terms = product["terms"]["OnDemand"].as_object()?.values();
    let dimensions = terms
        .filter_map(|term| term["priceDimensions"].as_object())
        .flat_map(|all| all.values());
    dimensions
        .filter_map(|one| one["pricePerUnit"][currency].as_str()?.parse().ok())
        .find(|price| *price > 0.0)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_price_has_the_usage_type_and_the_currency_and_is_not_zero() {
        let products =
            [("EUC1-Hours", "0.0"), ("EUC1-Hours", "0.096"), ("EUC1-ARM-Hours", "0.05")].map(|(usage, price)| {
                let term = json!({ "priceDimensions": { "b": { "pricePerUnit": { "USD": price } } } });
                json!({ "product": { "attributes": { "usagetype": usage } }, "terms": { "OnDemand": { "a": term } } })
                    .to_string()
            });
        assert_eq!(on_demand(&products, Some("Hours"), "USD"), Some(0.096));
        assert_eq!(
            (
                on_demand(&products, None, "USD"),
                on_demand(&products, None, "CNY")
            ),
            (Some(0.05), None)
        );
    }
}
