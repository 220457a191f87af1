/**
 * Flags a connection that began on a bridge with a source address from elsewhere. An attacker can
 * forge such a request in a victim's name, and then send "replies" to the victim.
 */
import { renderConnectionFlag } from './connection-flags.js';
import type { HostRulesetInput } from './ruleset-input.js';

/** The flags by kind of bridge. node-traffic-rules.ts and features/rules use other labels. */
const FLAGS = { overlay: { label: 117, mark: 0x80 }, container: { label: 116, mark: 0x100 } };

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
