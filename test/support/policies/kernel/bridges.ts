/**
 * Fixture for testing policy rules in the kernel without a router. Pods are network namespaces on
 * the bridges of one or two nodes. To scale to many pods, one namespace can hold several pod
 * addresses.
 */

import assert from 'node:assert/strict';
import type { Ruleset } from '../../../../features/kubernetes/network-policy/compiler/ruleset.ts';
import { TABLES } from '../../../../host/firewall/layout.ts';
import type { Lab } from '../../lab/lab.ts';
import { runSync } from '../../shell.ts';
import { generousTimeoutMs, holdFor } from '../../wait.ts';
import { renderRuleset, renderRulesetChange } from '../render.ts';
import { PodAgent } from './agent.ts';

const DEADLINE_MS = 60_000;
/** How long to keep watching for denied traffic after all allowed traffic has arrived. */
const SETTLE_MS = 150;
const GATEWAY = '10.32.0.1';
/** Ports on and around the boundaries of the port ranges that the test policies use. */
const PROBED_PORTS = [79, 80, 81, 85, 90, 91];

export interface ConnectionAttempt {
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
  /** The ruleset most recently applied to each node. */
  readonly #applied = new Map<number, Ruleset>();
  #fresh: string | undefined;
  #lastId = 0;

  /** Creates `count` nodes, with their bridges linked as the overlay would link them. */
  constructor(lab: Lab, count: 1 | 2, ports: readonly number[] = PROBED_PORTS) {
    this.lab = lab;
    this.#ports = ports;
    this.#nodes = Array.from({ length: count }, (_, index) => {
      const node = lab.addNetns(`n${index + 1}`);
      // Disable STP and the forwarding delay, so that ports forward immediately.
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
    lab.addVethPair({ netns: first, device: 'other' }, { netns: second, device: 'other' }, 1500);
    for (const node of this.#nodes) lab.ip(node, ['link set other master weave']);
  }

  /** Returns the name of a node's network namespace. */
  netnsOf(node: number): string {
    return this.#nodes[node] ?? '';
  }

  /**
   * Adds a pod to the node with the given index, and returns the pod's network namespace.
   * @param ipv6 Optional IPv6 address, which can only reach other pods.
   */
  addPod(ip: string, node: number, ipv6?: string): string {
    const netns = this.#add(ip, `${ip}/12`, 'weave', this.#nodes[node] ?? '', GATEWAY);
    if (ipv6 !== undefined) this.lab.ip(netns, [`addr add ${ipv6}/64 dev eth0 nodad`]);
    this.#startAgent(ipv6 === undefined ? [ip] : [ip, ipv6], netns);
    return netns;
  }

  /** Adds up to 250 pods that share one network namespace. */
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

  /**
   * Applies a ruleset as the controller does: in full the first time, and incrementally afterwards.
   */
  applyRuleset(node: number, ruleset: Ruleset): void {
    const old = this.#applied.get(node);
    this.nft(node, old === undefined ? renderRuleset(ruleset) : renderRulesetChange(old, ruleset));
    this.#applied.set(node, ruleset);
  }

  /**
   * Returns the chains and sets that differ between the node and a fresh installation of the
   * ruleset.
   */
  differences(node: number, ruleset: Ruleset): string[] {
    this.#fresh ??= this.lab.addNetns('fresh');
    this.lab.nft(this.#fresh, renderRuleset(ruleset));
    const actual = listChainsAndSets(this.netnsOf(node));
    const expected = listChainsAndSets(this.#fresh);
    return [...actual, ...expected].filter((part) => !actual.has(part) || !expected.has(part));
  }

  /**
   * Runs all connection attempts concurrently, and returns a description of each unexpected result.
   */
  async attempt(tries: readonly ConnectionAttempt[]): Promise<string[]> {
    const trials = tries.map((attempt) => ({ ...attempt, id: ++this.#lastId }));
    const ofAgent = (agent: PodAgent) =>
      trials.filter(({ from }) => this.#agentOf.get(from) === agent);
    const limitMs = generousTimeoutMs(DEADLINE_MS);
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

  /**
   * Returns the number of open long-lived connections across all pods, and the longest time since a
   * reply.
   */
  async holds(): Promise<{ open: number; quietMs: number }> {
    const states = await Promise.all(this.#agents.map((agent) => agent.ask('holds')));
    return {
      open: states.reduce((sum, { open }) => sum + open, 0),
      quietMs: Math.max(...states.map(({ quietMs }) => quietMs)),
    };
  }

  /** Measures the median RTT or connection setup time, in microseconds. */
  cost(kind: 'rtt' | 'connects', from: string, to: string, count: number): Promise<number> {
    const call = { from, to, port: this.#ports[0] ?? 0, timeoutMs: 5000 };
    return this.#agentAt(from).ask(kind, call, count);
  }

  #agentAt(ip: string): PodAgent {
    return this.#agentOf.get(ip) ?? assert.fail(`no pod has ${ip}`);
  }

  /** Creates a network namespace attached to a bridge, and returns its name. */
  #add(ip: string, address: string, bridge: string, node: string, gateway: string): string {
    const label = ip.replaceAll('.', '-');
    const netns = this.lab.addNetns(label);
    const device = `v${label}`.slice(0, 15);
    this.lab.addVethPair({ netns: node, device }, { netns, device: 'eth0' }, 1500);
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

/** Returns Weave Net's nftables chains and sets in a form that is independent of creation order. */
function listChainsAndSets(netns: string): ReadonlySet<string> {
  const listing = runSync(['ip', 'netns', 'exec', netns, 'nft', '-s', 'list', 'ruleset']);
  const tables = listing.split(/^(?=table )/m).filter((text) => {
    return TABLES.networkPolicies.some(({ family, name }) =>
      text.startsWith(`table ${family} ${name} {`),
    );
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
