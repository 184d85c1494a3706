use store::resp::Reply;

use crate::compare::{Grammar, any_order, compare, shape};

pub(crate) const POSITIONS: Grammar = Grammar {
    lines: &[
        "GEOADD $key $add $add $position $member",
        "GEOADD world $spread $spread",
        "GEOPOS $any $member $member",
        "GEOHASH $any $member $member",
        "GEODIST $any $member $member $unit",
        "GEODIST $any $member $member",
        "GEORADIUS $any $position $length $unit $option $option",
        "GEORADIUS $any $position $length $unit STORE $key $option",
        "GEORADIUS_RO $any $position $length $unit $option",
        "GEORADIUSBYMEMBER $any $member $length $unit $option",
        "GEORADIUSBYMEMBER_RO $any $member $length $unit $option",
        "GEOSEARCH $any $from $by $option $option",
        "GEOSEARCH $any $by $from $from $by",
        "GEOSEARCH world FROMLONLAT 13.123 38.456 BYRADIUS #3000 km WITHDIST $order",
        "GEOSEARCH world FROMLONLAT 13.123 38.456 BYRADIUS #3000 km ANY COUNT 3",
        "GEOSEARCHSTORE $key $any $from $by $option",
        "GEOSEARCHSTORE distances $any $from $by STOREDIST",
        "ZCOUNT distances 0.5 #900",
        "ZRANGE $key 0 5 WITHSCORES",
    ],
    choices: &[
        ("$any", &["world", "$key"]),
        ("$add", &["", "", "NX", "XX", "CH"]),
        ("$member", &["a", "b", "#300"]),
        ("$spread", &["#60 #60 #300", "$longitude $latitude #300"]),
        ("$position", &["#60 #60", "$longitude $latitude", "$longitude $latitude", "$invalid"]),
        ("$invalid", &["181 0", "0 -85.06", "x 0", "inf 0"]),
        ("$longitude", &["#180", "13.361389", "13.3614", "-179.9", "179.95", "-73.97", "-0.001"]),
        ("$latitude", &["#70", "38.115556", "38.1156", "-33.9", "-0.001", "71.2"]),
        ("$length", &["#10", "#500", "#2000", "#2000", "0.5", "-1", "x"]),
        ("$unit", &["m", "km", "km", "KM", "ft", "mi", "x"]),
        ("$from", &["FROMMEMBER $member", "FROMLONLAT $position", "FROMLONLAT $position", ""]),
        (
            "$by",
            &["BYRADIUS $length $unit", "BYBOX $length $length $unit", "BYBOX #3000 #3000 km", ""],
        ),
        ("$option", &["", "WITHDIST", "WITHHASH", "WITHCOORD", "ANY", "COUNT 0", "COUNT 999"]),
        ("$order", &["ASC", "DESC", "COUNT 3", "DESC COUNT 5"]),
    ],
    comparable,
};

fn comparable(words: &[String], reply: Reply) -> Reply {
    let has = |option: &str| words.iter().any(|word| word == option);
    if has("ANY") {
        shape(reply)
    } else if has("13.123") && has("WITHDIST") && (has("ASC") || has("DESC") || has("COUNT")) {
        distances(reply)
    } else if words[0].starts_with("GEORADIUS") || words[0] == "GEOSEARCH" {
        any_order(reply, 1)
    } else {
        reply
    }
}

/// Removes the names, because members with equal distances have no defined order.
fn distances(mut reply: Reply) -> Reply {
    if let Reply::Array(members) = &mut reply {
        for member in members {
            if let Reply::Array(details) = member {
                details.remove(0);
            }
        }
    }
    reply
}

#[test]
#[ignore = "needs Redis"]
fn geo_commands_behave_as_in_redis() {
    compare(&POSITIONS);
}
