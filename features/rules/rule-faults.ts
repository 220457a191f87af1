/**
 * The reasons why a host does not fully enforce the allow rules. A host publishes only the code.
 * Details, such as the kernel's error message, appear in its own status output.
 */
import { decodeUtf8 } from '../../lib/core/bytes.js';
import { parseReasonCode } from '../../lib/core/untrusted-text.js';

const RULE_FAULT_TEXTS = {
  kubernetes: 'Kubernetes node',
  'no-dns': 'DNS is disabled',
  version: 'some rules require a newer version; upgrade Weave Net on this host',
  nftables: "the kernel rejected the nftables rules; run 'weave status' there for details",
  'bridge-netfilter': "bridged packets bypass the firewall; run 'weave status' there for details",
  unknown: "run 'weave status' there for the reason",
} as const;

export type RuleFaultCode = keyof typeof RULE_FAULT_TEXTS;

/** A fault on this host. */
export interface RuleFault {
  readonly code: RuleFaultCode;
  readonly text: string;
}

export const createRuleFault = (code: RuleFaultCode): RuleFault => ({
  code,
  text: RULE_FAULT_TEXTS[code],
});

/** Decodes a host's rule fault record. Unrecognised content still counts as a fault. */
export const decodeRuleFault = (content: Uint8Array): RuleFaultCode =>
  parseReasonCode(RULE_FAULT_TEXTS, decodeUtf8(content));
