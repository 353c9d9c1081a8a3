//! Long searches have a quick sample, and run whole if the variable `EXHAUSTIVE` is set, as by `.ci/run simulation`.

/// The size of a search: `quick` or `exhaustive`.
pub fn search_size<T>(quick: T, exhaustive: T) -> T {
    match std::env::var_os("EXHAUSTIVE") {
        Some(_) => exhaustive,
        None => quick,
    }
}

/// The first of these `cases` and then one in `one_in`, or all of them in an exhaustive search.
pub fn sample<I: IntoIterator>(cases: I, one_in: usize) -> impl Iterator<Item = I::Item> {
    cases.into_iter().step_by(search_size(one_in, 1))
}
