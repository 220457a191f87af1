/** Probes IPv4 addresses with ICMP echo and ARP requests, and reads the kernel's ARP cache. */
import { readFileSync } from 'node:fs';
import { setTimeout } from 'node:timers/promises';
import type { Ip } from '../../lib/core/ip.ts';
import { ArpProbeSocket } from '../../lib/sys/ethernet/arp-probe.ts';
import { IcmpEchoSocket } from '../../lib/sys/icmp-echo.ts';
import { type NetnsHandle, runInsideNetns } from './netns-manager.ts';

export interface LanProber {
  /** Pings the addresses for up to 1.5 seconds, and returns those that replied. */
  ping(addresses: readonly Ip[]): Promise<readonly Ip[]>;
  /** Returns the addresses in an interface's ARP cache. Unresolved entries come last. */
  neighbours(device: string): readonly { readonly address: Ip; readonly isResolved: boolean }[];
  /** Opens a socket for ARP requests from one of the interface's addresses. */
  openArp(device: string, sender: Ip): Pick<ArpProbeSocket, 'probe' | 'receive' | 'close'>;
}

const POLL_INTERVAL_MS = 50;
const POLLS = 30;
const POLLS_PER_REQUEST = 10;
/** The flag of a complete entry in /proc/net/arp. Source: linux/if_arp.h. */
const ATF_COM = 0x2;

export const createLanProber = (netns: NetnsHandle): LanProber => ({
  async ping(addresses) {
    const silent = new Set(addresses);
    using socket = runInsideNetns(netns, () => new IcmpEchoSocket());
    for (let poll = 0; poll < POLLS && silent.size > 0; poll++) {
      if (poll % POLLS_PER_REQUEST === 0) for (const address of silent) socket.send(address);
      await setTimeout(POLL_INTERVAL_MS);
      for (const address of socket.readReplies()) silent.delete(address);
    }
    return addresses.filter((address) => !silent.has(address));
  },

  neighbours(device) {
    const text = runInsideNetns(netns, () => readFileSync('/proc/thread-self/net/arp', 'utf8'));
    const entries = text.split('\n').flatMap((line) => {
      const [address, , flags, , , name] = line.split(/\s+/);
      const isResolved = (Number(flags) & ATF_COM) !== 0;
      return name === device ? { address: address as Ip, isResolved } : [];
    });
    return entries.sort((a, b) => Number(b.isResolved) - Number(a.isResolved));
  },

  openArp: (device, sender) => runInsideNetns(netns, () => new ArpProbeSocket(device, sender)),
});
