/**
 * Publishes the reason why this host does not fully enforce the access rules, and collects the
 * reasons that other hosts publish.
 */

import { encodeUtf8 } from '../../lib/core/bytes.js';
import type { Env } from '../../lib/core/env.js';
import type { PeerName } from '../../lib/core/peer-name.js';
import { createWarning } from '../../lib/core/problem.js';
import type { Mesh } from '../../mesh/mesh.js';
import { HOST_RECORD_TYPE } from '../../mesh/records/signed-record.js';
import type { RuleEnforcement } from './rule-enforcement.js';
import { createRuleFault, decodeRuleFault, type RuleFault } from './rule-faults.js';
import type { RuleSource } from './rule-source.js';

export interface RuleFaultExchangeDeps {
  readonly env: Pick<Env, 'health'>;
  readonly mesh: Pick<Mesh, 'records' | 'topology'>;
  readonly enforcement: Pick<RuleEnforcement, 'options' | 'rules' | 'enforcer'>;
  readonly source: Pick<RuleSource, 'hasUnparsableRules'>;
}

export class RuleFaultExchange {
  readonly #deps: RuleFaultExchangeDeps;
  /** The fault that each remote host has published. Holds at most one entry for each host. */
  readonly #remoteFaults = new Map<PeerName, RuleFault>();
  #publishedFault: RuleFault | null = null;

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

  /** Updates this host's health warning and its published fault. Call this periodically. */
  update(): void {
    const { env, mesh, enforcement, source } = this.#deps;
    const versionFault = source.hasUnparsableRules ? createRuleFault('version') : null;
    const localFault = enforcement.enforcer?.fault ?? versionFault;
    env.health.set(
      'rules',
      localFault &&
        createWarning(
          'rules-not-enforced',
          'rules',
          `allow rules are not fully enforced on this host: ${localFault.text}`,
        ),
    );
    const hasRules = enforcement.rules.length > 0 || source.hasUnparsableRules;
    const fault = hasRules ? (enforcement.options.exemption ?? localFault) : null;
    const isPublished = fault?.code === this.#publishedFault?.code;
    this.#publishedFault = fault;
    if (isPublished) return;
    mesh.records.publish(HOST_RECORD_TYPE.ruleFault, 0, encodeUtf8(fault?.code ?? ''));
  }

  /** Lists the hosts that do not fully enforce the rules, formatted like `host4 (Weave Net 2)`. */
  listUnenforcingHosts(): string[] {
    const { records, topology } = this.#deps.mesh;
    const hosts = [...topology.peers].flatMap(([name, { nickname }]) => {
      const published =
        name === topology.self.name ? this.#publishedFault : this.#remoteFaults.get(name);
      const fault = records.publishesRecords(name) ? published?.text : 'Weave Net 2';
      return fault ? `${nickname} (${fault})` : [];
    });
    return hosts.sort();
  }
}
