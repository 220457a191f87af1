/**
 * The reasons why a host does not fully enforce the allow rules. A host publishes only the code.
 * Details, such as the kernel's error message, appear in its own status output.
 */
import { decodeUtf8, encodeUtf8 } from '../../../lib/core/bytes.ts';
import { createFactMap } from '../../../lib/core/facts.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { parseReasonCode } from '../../../lib/core/untrusted-text.ts';
import type { Mesh } from '../../../mesh/mesh.ts';
import { HOST_RECORD_TYPE, keepOnePerHost } from '../../../mesh/records/signed-record.ts';

const RULE_FAULT_TEXTS = {
  kubernetes: 'Kubernetes node',
  'no-dns': 'DNS is disabled',
  version: 'some rules require a newer version; upgrade Weave Net on this host',
  nftables: "the kernel rejected the nftables rules; run 'weave status' there for details",
  'bridge-netfilter': "bridged packets bypass the firewall; run 'weave status' there for details",
  unknown: "run 'weave status' there for the reason",
} as const;

type RuleFaultCode = keyof typeof RULE_FAULT_TEXTS;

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

/**
 * Publishes the reason why this host does not fully enforce the access rules, and collects the
 * reasons that other hosts publish.
 */
export class RuleFaultExchange {
  readonly #mesh: Mesh;
  readonly #findLocalFault: () => RuleFault | null;
  /** The fault that each remote host has published. Holds at most one entry for each host. */
  readonly #remoteFaults = createFactMap<PeerName, RuleFaultCode>();
  #publishedCode = '';

  constructor(mesh: Mesh, findLocalFault: () => RuleFault | null) {
    this.#mesh = mesh;
    this.#findLocalFault = findLocalFault;
    mesh.records.subscribe(
      HOST_RECORD_TYPE.ruleFault,
      keepOnePerHost(this.#remoteFaults, decodeRuleFault),
    );
  }

  /** Publishes this host's fault if it has changed. */
  publish(): void {
    const code = this.#findLocalFault()?.code ?? '';
    if (code === this.#publishedCode) return;
    this.#mesh.records.publish(HOST_RECORD_TYPE.ruleFault, 0, encodeUtf8(code));
    this.#publishedCode = code;
  }

  isKubernetesNode(host: PeerName): boolean {
    return this.#remoteFaults.get(host) === 'kubernetes';
  }

  /** Lists the hosts that do not fully enforce the rules, formatted like `host4 (Weave Net 2)`. */
  listUnenforcingHosts(): string[] {
    const { records, topology } = this.#mesh;
    const hosts = this.#mesh.listPeers().flatMap(({ name, nickname }) => {
      const code = this.#remoteFaults.get(name);
      const published =
        name === topology.self.name ? this.#findLocalFault()?.text : code && RULE_FAULT_TEXTS[code];
      const fault = records.publishesRecords(name) ? published : 'Weave Net 2';
      return fault ? `${nickname} (${fault})` : [];
    });
    return hosts.sort();
  }
}
