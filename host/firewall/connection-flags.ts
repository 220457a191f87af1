/** Stores one of layout.ts's `CONNECTION_FLAGS` with a tracked connection. */
import type { HostRulesetInput } from './ruleset-input.ts';

interface ConnectionFlag {
  /** The label's bit number. */
  readonly label: number;
  /** The bit of the conntrack mark, for a kernel without labels. */
  readonly mark: number;
}

/** Returns the statement that sets a flag, and the expressions that test it. */
export function renderConnectionFlag(host: HostRulesetInput, { label, mark }: ConnectionFlag) {
  const [key, bit] = host.hasConntrackLabels ? ['ct label', label] : ['ct mark', mark];
  return {
    set: host.hasConntrackLabels ? `ct label set ${bit}` : `ct mark set ct mark | ${bit}`,
    isSet: `${key} & ${bit} == ${bit}`,
    isClear: `${key} & ${bit} != ${bit}`,
  };
}
