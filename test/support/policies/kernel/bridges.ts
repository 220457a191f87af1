/**
 * Pods as namespaces on the bridges of one or two nodes, without a router: for rules in the kernel,
 * and for many pods. A namespace may stand for several pods, an address each.
 */
import assert from 'node:assert/strict';
import { renderAll, renderChange, TABLES } from '../../../../policy/compiler/render.js';
import type { Ruleset } from '../../../../policy/compiler/ruleset.js';
import type { Lab } from '../../lab/lab.js';
import { runSync } from '../../shell.js';
import { holdFor, patient } from '../../wait.js';
import { PodAgent } from './agent.js';

const DEADLINE_MS = 60_000;
/** What shall not arrive gets this long after all that shall has arrived. */
const SETTLE_MS = 150;
const GATEWAY = '10.32.0.1';
/** Those between which the ports and ranges of policies make a difference. */
const PROBED_PORTS = [79, 80, 81, 85, 90, 91];

export interface Try {
  readonly from: string;
  readonly to: string;
  readonly protocol: string;
  readonly port: number;
  readonly expected: boolean;
}

export class PolicyBridges {
  readonly lab: Lab;
  readonly #ports: readonly number[];
  readonly #nodes: readonly string[];
  readonly #agents: PodAgent[] = [];
  readonly #agentOf = new Map<string, PodAgent>();
  /** By node, the last rules that `lay` gave it. */
  readonly #laid = new Map<number, Ruleset>();
  #fresh: string | undefined;
  #lastId = 0;

  /** @param count of nodes; their bridges are joined as the overlay joins them. */
  constructor(lab: Lab, count: 1 | 2, ports: readonly number[] = PROBED_PORTS) {
    this.lab = lab;
    this.#ports = ports;
    this.#nodes = Array.from({ length: count }, (_, index) => {
      const node = lab.addNetns(`n${index + 1}`);
      // No spanning tree and no forwarding delay: ports pass frames at once.
      lab.ip(node, ['link add weave type bridge stp_state 0 forward_delay 0', 'link set weave up']);
      lab.sysctl(node, 'net/bridge/bridge-nf-call-iptables', '1');
      lab.sysctl(node, 'net/bridge/bridge-nf-call-ip6tables', '1');
      lab.sysctl(node, 'net/ipv4/ip_forward', '1');
      return node;
    });
    const [first = '', second] = this.#nodes;
    lab.ip(first, [
      `addr add ${GATEWAY}/12 dev weave`,
      'link add outside type bridge stp_state 0 forward_delay 0',
      'addr add 203.0.113.1/24 dev outside',
      'link set outside up',
    ]);
    this.#startAgent(['203.0.113.1'], first);
    if (second === undefined) return;
    lab.cable({ netns: first, device: 'other' }, { netns: second, device: 'other' }, 1500);
    for (const node of this.#nodes) lab.ip(node, ['link set other master weave']);
  }

  /** Name of a node's namespace. */
  netnsOf(node: number): string {
    return this.#nodes[node] ?? '';
  }

  /**
   * @param node its index.
   * @param ipv6 a second address; it reaches other pods only.
   * @returns its namespace.
   */
  addPod(ip: string, node: number, ipv6?: string): string {
    const netns = this.#add(ip, `${ip}/12`, 'weave', this.#nodes[node] ?? '', GATEWAY);
    if (ipv6 !== undefined) this.lab.ip(netns, [`addr add ${ipv6}/64 dev eth0 nodad`]);
    this.#startAgent(ipv6 === undefined ? [ip] : [ip, ipv6], netns);
    return netns;
  }

  /** In one namespace, at most 250. */
  addPods(ips: readonly string[], node: number): void {
    const [first = '', ...others] = ips;
    const netns = this.#add(first, `${first}/12`, 'weave', this.#nodes[node] ?? '', GATEWAY);
    this.lab.ip(
      netns,
      others.map((ip) => `addr add ${ip}/12 dev eth0`),
    );
    this.#startAgent(ips, netns);
  }

  addOutside(ip: string): void {
    const netns = this.#add(ip, `${ip}/24`, 'outside', this.#nodes[0] ?? '', '203.0.113.1');
    this.#startAgent([ip], netns);
  }

  async ready(): Promise<void> {
    await Promise.all(this.#agents.map(({ ready }) => ready));
  }

  nft(node: number, script: string): void {
    if (script !== '') this.lab.nft(this.#nodes[node] ?? '', script);
  }

  /** As the controller does: all rules the first time, then only what has changed. */
  lay(node: number, ruleset: Ruleset): void {
    const old = this.#laid.get(node);
    this.nft(node, old === undefined ? renderAll(ruleset) : renderChange(old, ruleset));
    this.#laid.set(node, ruleset);
  }

  /** @returns chains and sets in which the node differs from one that got the ruleset at once. */
  differences(node: number, ruleset: Ruleset): string[] {
    this.#fresh ??= this.lab.addNetns('fresh');
    this.lab.nft(this.#fresh, renderAll(ruleset));
    const [actual, expected] = [partsOf(this.netnsOf(node)), partsOf(this.#fresh)];
    return [...actual, ...expected].filter((part) => !actual.has(part) || !expected.has(part));
  }

  /** Tries all at once. @returns what did not go as expected, in words. */
  async attempt(tries: readonly Try[]): Promise<string[]> {
    const trials = tries.map((one) => ({ ...one, id: ++this.#lastId }));
    const ofAgent = (agent: PodAgent) =>
      trials.filter(({ from }) => this.#agentOf.get(from) === agent);
    const limitMs = patient(DEADLINE_MS);
    await Promise.all(this.#agents.map((agent) => agent.ask('begin', ofAgent(agent), limitMs)));
    await holdFor(SETTLE_MS);
    const ids = await Promise.all(this.#agents.map((agent) => agent.ask('finish')));
    const succeeded = new Set(ids.flat());
    return trials
      .filter(({ id, expected }) => succeeded.has(id) !== expected)
      .map(
        ({ from, to, protocol, port, expected }) =>
          `${from} > ${to} ${protocol}/${port} should be ${expected ? 'allowed' : 'denied'}`,
      );
  }

  connect(from: string, to: string, port: number, timeoutMs: number) {
    return this.#agentAt(from).ask('connect', { from, to, port, timeoutMs });
  }

  hold(from: string, to: string, port: number, timeoutMs: number): Promise<boolean> {
    return this.#agentAt(from).ask('hold', { from, to, port, timeoutMs });
  }

  /** Of all pods: how many held connections are open, and the longest time without an answer. */
  async holds(): Promise<{ open: number; quietMs: number }> {
    const states = await Promise.all(this.#agents.map((agent) => agent.ask('holds')));
    return {
      open: states.reduce((sum, { open }) => sum + open, 0),
      quietMs: Math.max(...states.map(({ quietMs }) => quietMs)),
    };
  }

  /** Median in microseconds: of round trips on one connection, or of making new ones. */
  cost(kind: 'rtt' | 'connects', from: string, to: string, count: number): Promise<number> {
    const call = { from, to, port: this.#ports[0] ?? 0, timeoutMs: 5000 };
    return this.#agentAt(from).ask(kind, call, count);
  }

  #agentAt(ip: string): PodAgent {
    return this.#agentOf.get(ip) ?? assert.fail(`no pod has ${ip}`);
  }

  /** @returns its namespace. */
  #add(ip: string, address: string, bridge: string, node: string, gateway: string): string {
    const label = ip.replaceAll('.', '-');
    const netns = this.lab.addNetns(label);
    const device = `v${label}`.slice(0, 15);
    this.lab.cable({ netns: node, device }, { netns, device: 'eth0' }, 1500);
    this.lab.ip(node, [`link set ${device} master ${bridge}`]);
    this.lab.ip(netns, [`addr add ${address} dev eth0`, `route add default via ${gateway}`]);
    return netns;
  }

  #startAgent(ips: readonly string[], netns: string): void {
    const agent = new PodAgent(this.lab, netns, { ports: this.#ports });
    this.#agents.push(agent);
    for (const ip of ips) this.#agentOf.set(ip, agent);
  }
}

/** Our chains and sets, in whatever order they were made. */
function partsOf(netns: string): ReadonlySet<string> {
  const listing = runSync(['ip', 'netns', 'exec', netns, 'nft', '-s', 'list', 'ruleset']);
  const tables = listing.split(/^(?=table )/m).filter((text) => {
    return TABLES.some(({ family, name }) => text.startsWith(`table ${family} ${name} {`));
  });
  return new Set(
    tables.flatMap((table) => {
      const [head = '', ...lines] = table.split('\n');
      return lines
        .join('\n')
        .replace(/\n}\s*$/, '')
        .split('\n\n')
        .map((part) => `${head}\n${part}`);
    }),
  );
}
