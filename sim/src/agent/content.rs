//! The state of the simulated application: an append-only list of steps.

/// Size of one step, in bytes. A step consists of its number, repeated.
const STEP_BYTES: usize = 64;
/// Size of a step's number, in bytes.
const WORD_BYTES: usize = size_of::<u64>();

/// The parsed contents of a state file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Content {
    /// The steps before the first torn one.
    pub(super) steps: Vec<u64>,
    /// Whether all steps are complete. The application refuses to start with a torn state.
    pub(super) whole: bool,
}

impl Content {
    /// Parses a state. Empty input is a complete state without steps.
    pub(super) fn read(bytes: &[u8]) -> Self {
        let mut steps = Vec::new();
        for chunk in bytes.chunks(STEP_BYTES) {
            match number(chunk) {
                Some(step) => steps.push(step),
                None => return Self { steps, whole: false },
            }
        }
        Self { steps, whole: true }
    }

    /// Encodes the state.
    pub(super) fn bytes(&self) -> Vec<u8> {
        self.steps.iter().flat_map(|step| step_bytes(*step)).collect()
    }
}

pub(super) fn step_bytes(step: u64) -> Vec<u8> {
    step.to_le_bytes().repeat(STEP_BYTES / WORD_BYTES)
}

/// Returns the number of a complete step. 0 is never a step number, because a power failure leaves zeros.
fn number(chunk: &[u8]) -> Option<u64> {
    let first = chunk.first_chunk().map(|word| u64::from_le_bytes(*word)).filter(|number| *number != 0)?;
    (chunk == step_bytes(first)).then_some(first)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn torn_state_is_detected() {
        let whole = Content { steps: vec![3, 1, 2], whole: true };
        let bytes = whole.bytes();
        assert_eq!(Content::read(&bytes), whole);
        assert_eq!(Content::read(&[]), Content { steps: Vec::new(), whole: true });
        let half = Content { steps: vec![3, 1], whole: false };
        assert_eq!(Content::read(&bytes[..bytes.len() - 10]), half);
        let mut torn = bytes;
        torn[130..].fill(0);
        assert_eq!(Content::read(&torn), half);
    }
}
