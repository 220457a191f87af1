/**
 * Closes an admin to workers. It gives the data plane's gate (fastdp/gate/) its table, keeps the DNS
 * server from resolving outside names for workers, and explains what the gate of any admin does.
 */

import { isDeepStrictEqual } from 'node:util';
import {
  admitsAttempt,
  createGateMemory,
  type GateTable,
  isWorkerDnsClient,
  type Opening,
} from '../../../fastdp/gate/gate-table.js';
import type { ConnectionAttempt } from '../../../host/filter/filter-rule.js';
import type { PolicyExplanationReply } from '../../../lib/api/network-policy-endpoints.js';
import { EVERY_SUBJECT } from '../../../lib/core/grant.js';
import { type Ip, parseCidr } from '../../../lib/core/ip.js';
import type { PeerName } from '../../../lib/core/peer-name.js';
import type { PolicyAuthority } from '../../../mesh/members/enforced-policies.js';
import type { AccessContext } from '../context.js';
import type { RuleFault, RuleFaultExchange } from '../rules/rule-faults.js';
import { IP_PROTOCOLS, listOpenings } from './openings.js';

interface AdminGateContext extends AccessContext {
  readonly authority: PolicyAuthority;
  readonly enforcement: { readonly isFlat: boolean; readonly exemption: RuleFault | null };
  readonly faults: Pick<RuleFaultExchange, 'isKubernetesNode'>;
}

export class AdminGate {
  readonly #context: AdminGateContext;
  readonly #memory = createGateMemory();
  #table: Omit<GateTable, 'memory'> | null = null;

  constructor(context: AdminGateContext) {
    const { names, store, env } = context;
    this.#context = context;
    names?.server.restrictForwarding(
      (client) =>
        this.#table !== null &&
        !store.state.isExitNode &&
        isWorkerDnsClient(this.#memory, client, env.clock.nowMs()),
    );
  }

  /** Whether the network has a worker that lacks the grant `*`. */
  get hasWorkers(): boolean {
    const { grants } = this.#context.authority.members;
    return grants.byWorker.size > grants.listWorkers(EVERY_SUBJECT).length;
  }

  /** Lists the hosts that are closed to workers. Kubernetes nodes have network policies instead. */
  listClosedHosts(): PeerName[] {
    const { authority, enforcement, faults, localPeer } = this.#context;
    if (enforcement.isFlat || !this.hasWorkers) return [];
    const isNode = (host: PeerName): boolean =>
      host === localPeer
        ? enforcement.exemption?.code === 'kubernetes'
        : faults.isKubernetesNode(host);
    return [...authority.members.grants.admins].filter((host) => !isNode(host));
  }

  /**
   * Gives the data plane the current table.
   * @param targets The addresses and networks that the gate can leave to nftables.
   * @param isCurrent Whether `targets` follows from the current rules, and not the previous run's.
   */
  update(targets: readonly string[], isCurrent: boolean): void {
    const { sleeve, store, localPeer } = this.#context;
    const isClosed = this.listClosedHosts().includes(localPeer);
    const protectedTargets = isClosed ? targets : [];
    if (!isDeepStrictEqual(protectedTargets, store.state.protectedTargets))
      store.update({ protectedTargets: [...protectedTargets] });
    const table = isClosed ? this.#buildTable(protectedTargets, isCurrent) : null;
    if (isDeepStrictEqual(table, this.#table)) return;
    this.#table = table;
    sleeve.setWorkerGate(table && { ...table, memory: this.#memory });
  }

  /**
   * Explains a connection to a target that has no rules. Returns null if no gate is on its way.
   * @param command The command that would open the connection.
   */
  explain(
    hosts: { readonly from: PeerName; readonly to: PeerName },
    { to, protocol, port }: ConnectionAttempt,
    command: string,
  ): PolicyExplanationReply | null {
    const { authority, config } = this.#context;
    const { grants } = authority.members;
    const isWorker = grants.byWorker.has(hosts.from) && !grants.has(hosts.from, EVERY_SUBJECT);
    if (!isWorker || !this.listClosedHosts().includes(hosts.to)) return null;
    const attempt = { worker: hosts.from, to, protocol: IP_PROTOCOLS[protocol], port };
    const opening = listOpenings(hosts.to, grants, this.#context).find((each) =>
      admitsAttempt(each, attempt),
    );
    if (opening !== undefined)
      return { allowed: true, lines: [`allowed, because ${opening.reason}`] };
    const [worker, admin] = [hosts.from, hosts.to].map(authority.nicknameOf);
    const cause = `the admin ${admin} is closed to workers such as ${worker}`;
    const advice = `-> to open it, run this on an admin: ${command}`;
    return config.trustedSubnets.length > 0
      ? { allowed: null, lines: [`unknown: ${cause}, except within trusted subnets`, advice] }
      : {
          allowed: false,
          isClosedAdmin: true,
          lines: [`${protocol.toLowerCase()}/${port} is refused: ${cause}`, advice],
        };
  }

  #buildTable(protectedTargets: readonly string[], isCurrent: boolean): Omit<GateTable, 'memory'> {
    const { authority, config, names, localPeer, hasWaitedForPeers } = this.#context;
    const { grants } = authority.members;
    const isNetwork = (target: string): boolean => target.includes('/');
    // nftables decides about these destinations, so every rule keeps its meaning.
    const byRules: Opening = {
      addresses: new Set(protectedTargets.filter((each) => !isNetwork(each)) as Ip[]),
      networks: protectedTargets.filter(isNetwork).map(parseCidr),
    };
    const dnsPort = config.dns?.listen.clientPort;
    return {
      trusted: new Set([...grants.admins, ...grants.listWorkers(EVERY_SUBJECT)]),
      openings: [byRules, ...listOpenings(localPeer, grants, this.#context)],
      dnsPorts: names && dnsPort ? [dnsPort, names.server.listening.port] : [],
      isComplete: hasWaitedForPeers() && isCurrent,
    };
  }
}
