/**
 * Flags a connection that began on a bridge with a source address from elsewhere. An attacker can
 * forge such a request in a victim's name, and then send "replies" to the victim.
 */

import { renderConnectionFlag } from './connection-flags.ts';
import { CONNECTION_FLAGS } from './layout.ts';
import type { HostRulesetInput } from './ruleset-input.ts';

const FLAGS = {
  overlay: CONNECTION_FLAGS.foreignOnOverlay,
  container: CONNECTION_FLAGS.foreignOnContainerBridge,
};

/** Returns the statement that sets a flag, and the expressions that test it in a reply. */
export function renderForeignSource(host: HostRulesetInput, bridge: keyof typeof FLAGS) {
  const { set, isSet, isClear } = renderConnectionFlag(host, FLAGS[bridge]);
  return {
    setFlag: set,
    isGenuineReply: `ct direction reply ${isClear}`,
    // If a forged request is masqueraded, its "replies" go to an overlay address, unrecorded.
    isSuspectReply: `ct status snat ct direction reply ${isSet}`,
  };
}
