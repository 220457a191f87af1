/**
 * Simulates a VM using a network namespace. The bridge sees a NIC with its own MAC address on a
 * port that the router did not create. The VM can be powered off or live-migrated.
 */
import { setTimeout as delay } from 'node:timers/promises';
import { DhcpSocket } from '../../../lib/sys/ethernet/dhcp-socket.ts';
import { sendFrame } from '../../../lib/sys/ethernet/packet-socket.ts';
import { withNetns } from '../../../lib/sys/netns.ts';
import { parseDhcp } from '../../../workloads/vms/dhcp-message.ts';
import { type RunResult, runSync } from '../shell.ts';
import { type DhcpRequestFields, dhcpRequest } from '../traffic/dhcp.ts';
import { BROADCAST, ethernet } from '../traffic/frames.ts';
import { generousTimeoutMs, waitFor } from '../wait.ts';
import { type DHCP_CLIENTS, dhcpClient } from './dhcp-clients.ts';
import type { Host } from './host.ts';

const RARP = 0x8035;
let lastTransaction = 0;

export class VirtualMachine {
  readonly netns: string;
  readonly mac: string;
  readonly #port: string;
  host: Host;

  /**
   * Creates a running VM with no IP address. `number` (1 to 99) determines its MAC address, and
   * by default its port name.
   */
  constructor(host: Host, label: string, number: number, port = `tap${number}`) {
    this.host = host;
    this.netns = host.lab.addNetns(label);
    this.mac = `52:54:00:00:00:${String(number).padStart(2, '0')}`;
    this.#port = port;
    this.switchOn();
  }

  switchOn(): void {
    const { lab } = this.host;
    const port = { netns: this.host.netns, device: this.#port };
    lab.addVethPair(port, { netns: this.netns, device: 'eth0' }, 1376);
    lab.ip(this.netns, [`link set eth0 address ${this.mac}`]);
    this.#plug();
  }

  switchOff(): void {
    this.host.lab.ip(this.host.netns, [`link delete ${this.#port}`]);
  }

  /** Live-migrates the VM to another host. */
  moveTo(host: Host): void {
    runSync(['ip', '-n', this.host.netns, 'link', 'set', this.#port, 'netns', host.netns]);
    this.host = host;
    this.#plug();
    // Announce the new location with repeated RARP broadcasts, as hypervisors do.
    const frame = ethernet({ from: this.mac, to: BROADCAST }, RARP, Buffer.alloc(46));
    for (const afterMs of [0, 50, 200, 550, 1500]) {
      setTimeout(
        () => withNetns(`/run/netns/${this.netns}`, () => sendFrame('eth0', frame)),
        afterMs,
      );
    }
  }

  #plug(): void {
    const { lab, netns } = this.host;
    lab.ip(netns, [`link set ${this.#port} master weave up`]);
  }

  /** Starts a DHCP client. Returns the milliseconds taken to get an address, or null on timeout. */
  async requestLease(
    client: (typeof DHCP_CLIENTS)[number],
    name: string,
    limitMs = generousTimeoutMs(10_000),
  ): Promise<number | null> {
    const { lab } = this.host;
    const startedMs = performance.now();
    lab.start(this.netns, dhcpClient(lab, client, name), { label: `${name}-${client}` });
    while (performance.now() - startedMs < limitMs) {
      if ((await this.address()) !== null) return performance.now() - startedMs;
      await delay(20);
    }
    return null;
  }

  /**
   * Sends a DHCP message once a second until a reply arrives. Returns the reply, with the address
   * that it offers or grants as `given`.
   */
  async askDhcp(fields: Omit<DhcpRequestFields, 'mac'>, mac = this.mac) {
    const transaction = ++lastTransaction;
    const socket = withNetns(`/run/netns/${this.netns}`, () => new DhcpSocket('eth0'));
    let polls = 0;
    const poll = async () => {
      if (polls++ % 10 === 0) socket.send(dhcpRequest({ ...fields, mac, transaction }));
      return socket
        .receive()
        .map((frame) => ({ ...parseDhcp(frame), given: frame.subarray(58, 62).join('.') }))
        .find((reply) => reply.isReply && reply.transactionId === transaction);
    };
    return await waitFor('a DHCP reply', 20_000, poll, 100).finally(() => socket.close());
  }

  /** Returns the VM's IPv4 address without the prefix length, or null if it has none. */
  async address(): Promise<string | null> {
    const { stdout } = await this.exec('ip', '-4', '-o', 'address', 'show', 'eth0');
    return /inet ([\d.]+)\//.exec(stdout)?.[1] ?? null;
  }

  exec(...argv: readonly string[]): Promise<RunResult> {
    return this.host.lab.exec(this.netns, argv);
  }
}
