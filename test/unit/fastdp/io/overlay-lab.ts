/**
 * Test fixture that runs the overlays of two hosts in this process. There is no mesh control plane:
 * the fixture supplies routes and keys and relays control messages.
 *
 *   workload 1 ═ bridge ─ TAP [overlay 1] ── UDP ── [overlay 2] TAP ─ bridge ═ workload 2
 *   10.32.0.1                  10.8.0.1     veth     10.8.0.2                  10.32.0.2
 */
import type { TestContext } from 'node:test';
import { setTimeout as delay } from 'node:timers/promises';
import type { DataPathFeature } from '../../../../fastdp/io/offload-state-tracker.ts';
import { SleeveTransport } from '../../../../fastdp/io/sleeve-transport.ts';
import type { DataPlaneThreadOptions } from '../../../../fastdp/io/thread-messages.ts';
import type { Family } from '../../../../lib/core/ip.ts';
import { silentLogger } from '../../../../lib/core/log.ts';
import type { PeerName } from '../../../../lib/core/peer-name.ts';
import type { DataCipher, TransportEvent } from '../../../../mesh/transport/overlay-transport.ts';
import { generousTimeoutMs } from '../../../support/wait.ts';
import { addNetns, addVethPair, type TestNetns } from '../../lib/sys/netns-lab.ts';

const INNER_MTU = 1376;

/** Options that apply to both hosts. */
export interface PairOptions {
  readonly disabled?: readonly DataPathFeature[];
  /** Address family of the underlay link. Defaults to IPv4. */
  readonly underlay?: Family;
  readonly beforeOpen?: (overlay: SleeveTransport) => void;
}

export interface LabHost {
  readonly overlay: SleeveTransport;
  readonly host: TestNetns;
  readonly workload: TestNetns;
  readonly events: TransportEvent[];
}

/** Starts a data plane thread and opens it. */
export async function startSleeve(
  options: DataPlaneThreadOptions,
  beforeOpen?: PairOptions['beforeOpen'],
): Promise<SleeveTransport> {
  const overlay = new SleeveTransport(options, silentLogger);
  beforeOpen?.(overlay);
  await overlay.open();
  return overlay;
}

async function addHost(
  t: TestContext,
  index: number,
  host: TestNetns,
  { disabled = [], beforeOpen }: PairOptions,
): Promise<LabHost> {
  const workload = addNetns(t, `w${index}`);
  const netnsPath = host.path;
  const localPeer = index as PeerName;
  const overlay = await startSleeve(
    { localPeer, udpPort: 6783, tapName: 'wtap', netnsPath, disabledFeatures: disabled },
    beforeOpen,
  );
  t.after(() => overlay.close());
  host.ip('link', 'add', 'weave', 'mtu', String(INNER_MTU), 'type', 'bridge');
  addVethPair(host, 'v0', null, workload, 'ethwe', `10.32.0.${index}/16`, INNER_MTU);
  attachToBridge(host, 'wtap');
  attachToBridge(host, 'v0');
  host.ip('link', 'set', 'weave', 'up');
  return { overlay, host, workload, events: [] };
}

export function attachToBridge(host: TestNetns, port: string): void {
  host.ip('link', 'set', port, 'mtu', String(INNER_MTU), 'master', 'weave', 'up');
}

/** Creates two hosts and waits until their overlay connection is established. */
export async function addPair(
  t: TestContext,
  sessionKey: Uint8Array | null,
  cipher: DataCipher = 'nacl',
  options: PairOptions = {},
): Promise<readonly [LabHost, LabHost]> {
  const h1 = addNetns(t, 'h1');
  const h2 = addNetns(t, 'h2');
  const [prefix, length] = options.underlay === 6 ? ['fd08::', 64] : ['10.8.0.', 24];
  addVethPair(h1, 'eth0', `${prefix}1/${length}`, h2, 'eth0', `${prefix}2/${length}`);
  const pair = [await addHost(t, 1, h1, options), await addHost(t, 2, h2, options)] as const;
  for (const [own, other] of [
    [0, 1],
    [1, 0],
  ] as const) {
    const { overlay, events } = pair[own];
    const self = (own + 1) as PeerName;
    const peer = (other + 1) as PeerName;
    overlay.onEvent = (event) => {
      events.push(event);
      if (event.type === 'control') {
        pair[other].overlay.handleControl(1, event.subTag, event.data);
      }
    };
    overlay.setForwarding({
      peers: new Set([self, peer]),
      unicast: new Map([[peer, peer]]),
      broadcast: new Map([
        [self, [peer]],
        [peer, []],
      ]),
    });
    overlay.prepare({
      connId: 1,
      localPeer: self,
      remotePeer: peer,
      connectionUid: 0x1234_5678_9abcn,
      outbound: own === 0,
      localIp: `${prefix}${self}`,
      remoteIp: `${prefix}${peer}`,
      remotePort: own === 0 ? 6783 : null,
      cipher: sessionKey === null ? 'none' : cipher,
      sessionKey: sessionKey?.slice() ?? null,
    });
    overlay.confirm(1);
  }
  const isReady = (host: LabHost): boolean =>
    host.events.some((event) => event.type === 'established') &&
    host.events.some((event) => event.type === 'attributes' && 'mtu' in event.attributes);
  await waitFor(() => pair.every(isReady), 'both ends established and the MTU known');
  return pair;
}

/**
 * Rekeys the connection the way a session does: both sides install the new key before either
 * encrypts with it.
 */
export async function renewKeys(pair: readonly LabHost[], epoch: number): Promise<void> {
  for (const { overlay } of pair) overlay.renewKey(1, epoch, new Uint8Array(32).fill(epoch));
  const isReady = ({ events }: LabHost): boolean =>
    events.some((event) => event.type === 'key-ready' && event.epoch === epoch);
  await waitFor(() => pair.every(isReady), 'a new key at both ends');
  for (const { overlay } of pair) overlay.useNewKey(1);
}

/** Polls until the condition is true. Throws on timeout. */
export async function waitFor(condition: () => boolean, what: string): Promise<void> {
  const deadline = performance.now() + generousTimeoutMs(2_500);
  while (!condition()) {
    if (performance.now() > deadline) throw new Error(`timed out waiting for: ${what}`);
    await delay(10);
  }
}
