//! Splits one list of a `Change` or an `AuthChange`, for a change that is too large.

/// Keeps the first `kept` items, subtracts their number from `kept`, and returns the rest.
pub(super) fn split_tail<T, C>(items: &mut C, kept: &mut usize) -> C
where
    C: Default + IntoIterator<Item = T> + Extend<T>,
{
    let (first, second) = std::mem::take(items).into_iter().partition(|_| {
        let stays = *kept > 0;
        *kept -= usize::from(stays);
        stays
    });
    *items = first;
    second
}
