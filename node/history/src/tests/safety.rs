//! The limit on the safety pins of a history.

use cairn_store::safety::SAFETY_PINS_MAX;
use cairn_store::steering::Retention;

use super::machine::Machine;

#[test]
fn journal_that_comes_and_goes_does_not_displace_the_pin_for_a_real_loss() {
    let mut machine = Machine::new(9000, Retention::default());
    machine.shrink_to(10);
    for _ in 0..2 * SAFETY_PINS_MAX {
        // Only the history knows the pins of earlier machines.
        machine.restart(&[1]);
        machine.bytes.resize(300, 1);
        machine.save();
        machine.shrink_to(10);
    }
    assert_eq!(machine.safety_pins(), [1, 17, 19, 21, 23, 25]);
}
