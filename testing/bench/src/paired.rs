//! Measures the cost of a feature with pairs of runs, one with it and one without.
//!
//! The runs of a pair are back to back, and the pairs alternate their order. The result is the
//! median of the pairs' ratios, which a drift in the machine's speed hardly affects.

use anyhow::Result;

use crate::results::median;

/// The effect of the feature on one metric.
#[derive(Debug, PartialEq)]
pub(crate) struct Effect {
    /// The median without the feature.
    pub(crate) without: f64,
    /// The median with the feature.
    pub(crate) with: f64,
    /// The median change within a pair.
    pub(crate) change_percent: f64,
    pub(crate) change_percent_min: f64,
    pub(crate) change_percent_max: f64,
}

/// Runs at least one pair. `run` is told whether to enable `feature`, and returns `N` metrics.
pub(crate) async fn measure<const N: usize>(
    feature: &str,
    rounds: u32,
    run: impl AsyncFn(bool) -> Result<[f64; N]>,
) -> Result<[Effect; N]> {
    let mut pairs = Vec::new();
    for round in 1..=rounds {
        let is_feature_first = round % 2 == 0;
        let mut without = run(is_feature_first).await?;
        let mut with = run(!is_feature_first).await?;
        if is_feature_first {
            std::mem::swap(&mut without, &mut with);
        }
        println!("round {round} of {rounds}: {without:.2?} without {feature}, {with:.2?} with it");
        pairs.push((without, with));
    }
    Ok(std::array::from_fn(|metric| {
        let pairs = pairs.iter().map(|pair| (pair.0[metric], pair.1[metric]));
        let changes = pairs
            .clone()
            .map(|(without, with)| (with / without - 1.0) * 100.0);
        Effect {
            without: median(pairs.clone().map(|(without, _with)| without)),
            with: median(pairs.map(|(_without, with)| with)),
            change_percent: median(changes.clone()),
            change_percent_min: changes.clone().fold(f64::INFINITY, f64::min),
            change_percent_max: changes.fold(f64::NEG_INFINITY, f64::max),
        }
    }))
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    #[tokio::test]
    async fn pairs_alternate_and_are_compared_within_themselves() {
        let runs = [
            (false, 4.0),
            (true, 5.0),
            (true, 4.0),
            (false, 8.0),
            (false, 1.0),
            (true, 2.0),
        ];
        let runs = RefCell::new(runs.into_iter());
        let run = async |has_feature| {
            let (expected, value) = runs.borrow_mut().next().unwrap();
            assert_eq!(has_feature, expected);
            Ok([1.0, value])
        };
        let [_constant, effect] = measure("it", 3, run).await.unwrap();
        let expected = Effect {
            without: 4.0,
            with: 4.0,
            change_percent: 25.0,
            change_percent_min: -50.0,
            change_percent_max: 100.0,
        };
        assert_eq!(effect, expected);
    }
}
