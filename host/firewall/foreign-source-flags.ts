/**
 * Flags a connection that began on a bridge with a source address from elsewhere. An attacker can
 * forge such a request in a victim's name, and then send "replies" to the victim. The flag is a
 * conntrack label if possible, because `CONNMARK --save-mark` overwrites the whole mark.
 */
import type { HostRulesetInput } from './ruleset-input.js';

/** The label's bit number and the mark, by kind of bridge. features/rules uses the next labels. */
const FLAGS = { overlay: { label: 117, mark: 0x80 }, container: { label: 116, mark: 0x100 } };

/** Returns the statement that sets a flag, and the expressions that test it in a reply. */
export function renderForeignSource(host: HostRulesetInput, bridge: keyof typeof FLAGS) {
  const { label, mark } = FLAGS[bridge];
  const [key, bit] = host.hasConntrackLabels ? ['ct label', label] : ['ct mark', mark];
  return {
    setFlag: host.hasConntrackLabels ? `ct label set ${bit}` : `ct mark set ct mark | ${bit}`,
    isGenuineReply: `ct direction reply ${key} & ${bit} != ${bit}`,
    // If a forged request is masqueraded, its "replies" go to an overlay address, unrecorded.
    isSuspectReply: `ct status snat ct direction reply ${key} & ${bit} == ${bit}`,
  };
}
