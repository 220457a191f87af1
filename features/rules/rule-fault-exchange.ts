/**
 * Publishes the reason why this host does not fully enforce the access rules, and collects the
 * reasons that other hosts publish.
 */

import { encodeUtf8 } from '../../lib/core/bytes.js';
import type { PeerName } from '../../lib/core/peer-name.js';
import type { Mesh } from '../../mesh/mesh.js';
import { HOST_RECORD_TYPE } from '../../mesh/records/signed-record.js';
import type { RuleEnforcement } from './rule-enforcement.js';
import { createRuleFault, decodeRuleFault, type RuleFault } from './rule-faults.js';
import type { RuleSource } from './rule-source.js';

export interface RuleFaultExchangeDeps {
  readonly mesh: Pick<Mesh, 'records' | 'topology' | 'listPeers'>;
  readonly enforcement: Pick<RuleEnforcement, 'options' | 'rules' | 'enforcer'>;
  readonly source: Pick<RuleSource, 'hasUnparsableRules'>;
}

export class RuleFaultExchange {
  readonly #deps: RuleFaultExchangeDeps;
  /** The fault that each remote host has published. Holds at most one entry for each host. */
  readonly #remoteFaults = new Map<PeerName, RuleFault>();
  #publishedCode = '';

  constructor(deps: RuleFaultExchangeDeps) {
    this.#deps = deps;
    deps.mesh.records.subscribe(HOST_RECORD_TYPE.ruleFault, {
      decode: decodeRuleFault,
      onRecords: (host, [code]) =>
        code
          ? this.#remoteFaults.set(host, createRuleFault(code))
          : this.#remoteFaults.delete(host),
    });
  }

  /** Publishes this host's fault if it has changed. Call this periodically. */
  update(): void {
    const code = this.#localFault?.code ?? '';
    if (code === this.#publishedCode) return;
    this.#deps.mesh.records.publish(HOST_RECORD_TYPE.ruleFault, 0, encodeUtf8(code));
    this.#publishedCode = code;
  }

  get #localFault(): RuleFault | null {
    const { enforcement, source } = this.#deps;
    const versionFault = source.hasUnparsableRules ? createRuleFault('version') : null;
    if (enforcement.rules.length === 0 && versionFault === null) return null;
    return enforcement.options.exemption ?? enforcement.enforcer?.fault ?? versionFault;
  }

  /** Lists the hosts that do not fully enforce the rules, formatted like `host4 (Weave Net 2)`. */
  listUnenforcingHosts(): string[] {
    const { records, topology } = this.#deps.mesh;
    const hosts = this.#deps.mesh.listPeers().flatMap(({ name, nickname }) => {
      const published =
        name === topology.self.name ? this.#localFault : this.#remoteFaults.get(name);
      const fault = records.publishesRecords(name) ? published?.text : 'Weave Net 2';
      return fault ? `${nickname} (${fault})` : [];
    });
    return hosts.sort();
  }
}
