//! Suggests the known word closest to a misspelt one.

/// Minimum similarity for a suggestion, from 0 (nothing in common) to 1 (identical).
const SIMILARITY_MIN: f64 = 0.5;

/// The most similar known word, ignoring case, or `None` if no word is similar enough.
pub(crate) fn nearest<'a>(given: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let given = given.to_lowercase();
    let likeness = |word: &str| strsim::normalized_damerau_levenshtein(&given, &word.to_lowercase());
    let near = known
        .into_iter()
        .map(|word| (likeness(word), word))
        .filter(|(likeness, _)| *likeness >= SIMILARITY_MIN);
    near.max_by(|(one, _), (other, _)| one.total_cmp(other))
        .map(|(_, word)| word)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_similar_words_are_suggested() {
        let head = ["kind", "domain", "name", "spec", "status"];
        for (given, wanted) in [
            ("naem", Some("name")),
            ("NAME", Some("name")),
            ("domian", Some("domain")),
            ("names", Some("name")),
            ("apiVersion", None),
            ("metadata", None),
            ("", None),
        ] {
            assert_eq!(nearest(given, head), wanted, "{given:?}");
        }
        assert_eq!(nearest("name", []), None);
    }
}
