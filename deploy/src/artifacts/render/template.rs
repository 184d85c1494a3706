//! Minimal templating: replaces each `{{name}}` with its value. Panics if a placeholder has no
//! value or a value has no placeholder.

pub(super) fn fill(template: &str, values: &[(&str, &str)]) -> String {
    let mut out = String::with_capacity(template.len());
    let mut rest = template;
    let mut used = vec![false; values.len()];
    // Replace all placeholders in one pass, because a value may contain `{{`.
    while let Some((before, after)) = rest.split_once("{{") {
        let (name, after) = after.split_once("}}").expect("a placeholder ends with }}");
        let found = values.iter().position(|(known, _)| *known == name);
        let index = found.unwrap_or_else(|| panic!("the placeholder {name} has no value"));
        out.push_str(before);
        out.push_str(values[index].1);
        used[index] = true;
        rest = after;
    }
    out.push_str(rest);
    let unused = values.iter().zip(&used).find(|(_, used)| !**used);
    assert!(unused.is_none(), "the template has no placeholder for {unused:?}");
    out
}

#[cfg(test)]
mod tests {
    use super::fill;

    #[test]
    fn value_with_braces_is_not_a_placeholder() {
        assert_eq!(fill("a{{x}}b{{y}}{{x}}", &[("x", "{{y}}"), ("y", "")]), "a{{y}}b{{y}}");
        assert_eq!(fill("{x}", &[]), "{x}");
    }
}
