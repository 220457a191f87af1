/**
 * Closes an admin to workers. It gives the data plane's gate (fastdp/gate/) its table, keeps the DNS
 * server from resolving outside names for workers, and explains what the gate of any admin does.
 */

import { isDeepStrictEqual } from 'node:util';
import { GateMemory } from '../../../fastdp/gate/gate-memory.ts';
import { admitsAttempt, type GateTable, type Opening } from '../../../fastdp/gate/gate-table.ts';
import { mapFlowFile, openFlowFile } from '../../../fastdp/gate/io/flow-file.ts';
import type { ConnectionAttempt } from '../../../host/filter/filter-rule.ts';
import { FLOW_FILE_SUFFIX } from '../../../lib/api/host-resource-names.ts';
import type { PolicyExplanationReply } from '../../../lib/api/network-policy-endpoints.ts';
import { derive, type Fact, OwnedFact } from '../../../lib/core/facts.ts';
import { EVERY_SUBJECT } from '../../../lib/core/grant.ts';
import { type Ip, parseCidr } from '../../../lib/core/ip.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import type { Problem } from '../../../lib/core/problem.ts';
import { TRAFFIC_LIMITED } from '../../../lib/health/problems.ts';
import type { PolicyAuthority } from '../../../mesh/members/enforced-policies.ts';
import type { AccessContext } from '../context.ts';
import type { RuleFault, RuleFaultExchange } from '../rules/rule-faults.ts';
import { deriveNeedsGuard } from './after-last-worker.ts';
import { listOpenings, PROTOCOL_NUMBERS } from './openings.ts';

interface AdminGateContext extends AccessContext {
  readonly authority: PolicyAuthority;
  readonly enforcement: {
    readonly rules: { readonly isFlat: boolean };
    readonly exemption: RuleFault | null;
    readonly isUpToDate: boolean;
  };
  readonly faults: Pick<RuleFaultExchange, 'isKubernetesNode'>;
}

export class AdminGate {
  readonly #context: AdminGateContext;
  /** Null until the gate first closes. */
  #flows: { readonly file: number; readonly memory: GateMemory } | null = null;
  /** The addresses and networks that the gate leaves to nftables. */
  readonly #protectedTargets = new OwnedFact<string[]>([]);
  readonly #isNeeded: Fact<boolean>;
  readonly #isClosed = derive(() =>
    this.listClosedHosts(this.#isNeeded.value).includes(this.#context.localPeer),
  );
  readonly #table = derive(() => (this.#isClosed.value ? this.#buildTable() : null));
  #tableInForce: GateTable | null = null;

  constructor(context: AdminGateContext) {
    const { authority, names, facts, env } = context;
    this.#context = context;
    this.#isNeeded = deriveNeedsGuard(
      env.clock,
      authority.members,
      (worker) => !authority.members.grants.has(worker, EVERY_SUBJECT),
    );
    names?.server.restrictForwarding(
      (client) =>
        this.#tableInForce !== null &&
        !facts.isExitNode.value &&
        this.#openFlows().memory.isWorkerDnsClient(client, env.clock.nowMs()),
    );
    env.health.watch(() => this.#findOverflow());
  }

  /** Whether the network has a worker that lacks the grant `*`. */
  get hasWorkers(): boolean {
    const { grants } = this.#context.authority.members;
    return grants.byWorker.size > grants.listWorkers(EVERY_SUBJECT).length;
  }

  /** Lists the hosts that are closed to workers. Kubernetes nodes have network policies instead. */
  listClosedHosts(hasWorkers = this.hasWorkers): PeerName[] {
    const { authority, enforcement, faults, localPeer } = this.#context;
    if (enforcement.rules.isFlat || !hasWorkers) return [];
    const isNode = (host: PeerName): boolean =>
      host === localPeer
        ? enforcement.exemption?.code === 'kubernetes'
        : faults.isKubernetesNode(host);
    return [...authority.members.grants.admins].filter((host) => !isNode(host));
  }

  /**
   * Gives the data plane its table. It relies on a rule only while every version of the tables has
   * it, and so stops before nftables loses it.
   * @param versions The addresses and networks that each version protects.
   */
  guard(versions: readonly (readonly string[])[]): void {
    const { sleeve, store } = this.#context;
    const protectedTargets = this.#isClosed.value
      ? [...versions.map((each) => new Set(each)).reduce((a, b) => a.intersection(b))].sort()
      : [];
    this.#protectedTargets.value = protectedTargets;
    if (!isDeepStrictEqual(protectedTargets, store.state.protectedTargets))
      store.update({ protectedTargets });
    const table = this.#table.value;
    if (table === this.#tableInForce) return;
    sleeve.setWorkerGate(table && { table, flowFile: this.#openFlows().file });
    this.#tableInForce = table;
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
    const attempt = { worker: hosts.from, to, protocol: PROTOCOL_NUMBERS[protocol], port };
    const openings = listOpenings(hosts.to, grants, this.#context).filter((each) =>
      admitsAttempt(each, attempt),
    );
    const opening = openings.find(({ isUncertain }) => !isUncertain);
    if (opening !== undefined)
      return { allowed: true, lines: [`allowed, because ${opening.reason}`] };
    const [worker, admin] = [hosts.from, hosts.to].map(authority.nicknameOf);
    if (openings[0] !== undefined) {
      const line = `unknown: ${openings[0].reason}; run this trace on ${admin} to find out`;
      return { allowed: null, lines: [line] };
    }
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

  #openFlows(): { readonly file: number; readonly memory: GateMemory } {
    if (this.#flows !== null) return this.#flows;
    const { config, env } = this.#context;
    const file = openFlowFile(config.socketPath && config.socketPath + FLOW_FILE_SUFFIX, env.log);
    this.#flows = { file, memory: new GateMemory(mapFlowFile(file)) };
    return this.#flows;
  }

  #findOverflow(): Problem | null {
    const overflow = this.#flows?.memory.findOverflow(this.#context.env.clock.nowMs());
    if (!overflow) return null;
    const { kind, address } = overflow;
    const text =
      kind === 'flows'
        ? `${address} has more UDP flows than this admin can remember, so some replies to it from workers are refused`
        : `a worker sends DNS queries from more addresses than this admin can remember, such as ${address}, so some of its queries are refused`;
    const fix = 'stop the program that sends so much, or free some space in /run if it is full';
    return TRAFFIC_LIMITED.create('gate', text, fix);
  }

  #buildTable(): GateTable {
    const { authority, config, names, localPeer, enforcement } = this.#context;
    const protectedTargets = this.#protectedTargets.value;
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
      isComplete: enforcement.isUpToDate,
    };
  }
}
