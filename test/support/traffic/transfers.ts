/**
 * Helpers for testing TCP transfers over the overlay with each cipher and offload configuration.
 */
import { OFFLOAD_NAMES } from '../../../fastdp/io/offload-state-tracker.ts';
import type { Host } from '../lab/host.ts';
import type { Workload } from '../lab/workload.ts';

/** Router options for each cipher. `plain` uses the userspace data path without encryption. */
export const CIPHERS: Readonly<
  Record<string, { readonly sealed: boolean; readonly args: readonly string[] }>
> = {
  nacl: { sealed: true, args: ['--cipher', 'nacl'] },
  'aes-256-gcm': { sealed: true, args: ['--cipher', 'aes-256-gcm'] },
  plain: { sealed: false, args: ['--no-fastdp'] },
};

/** Router options with kernel offloads enabled and disabled. */
export const ENGINES: Readonly<Record<string, readonly string[]>> = {
  offloads: [],
  'no offloads': [`--disable=${OFFLOAD_NAMES}`],
};

/** Loss and reordering rates for the lossy link tests. */
export const LOSSY_LINK_RATES = { lossPercent: 1, reorderPercent: 2 } as const;
/** Rates that are low enough for the routers to send GSO frames whole. */
export const GOOD_LINK_RATES = { lossPercent: 0.01, reorderPercent: 0.005 } as const;

/** The data plane section of a router's report. */
export interface DataPlaneReport {
  readonly keyChanges: number;
  readonly datagramsSealed: number;
  readonly datagramsOpened: number;
  readonly offloads: readonly { readonly name: string; readonly enabled: boolean }[];
  readonly drops: Readonly<Record<string, number>>;
}

export async function dataPlaneOf(host: Host): Promise<DataPlaneReport> {
  const report = (await host.report()) as unknown as { WeaveNet: { dataPlane: DataPlaneReport } };
  return report.WeaveNet.dataPlane;
}

/** Byte counts and hashes of one TCP stream, at the sender and at the receiver. */
export interface Transfer {
  readonly sent: { readonly bytes: number; readonly sha256: string; readonly ms: number };
  readonly received: { readonly bytes: number; readonly sha256: string };
}

/** Sends a TCP stream between two workloads. Throws if it fails or exceeds the time limit. */
export async function transfer(
  from: Workload,
  to: Workload,
  options: { readonly port: string; readonly bytes: number; readonly limitMs: number },
): Promise<Transfer> {
  const { port, bytes, limitMs } = options;
  const [received, sent] = await Promise.all([
    to.agentResult<Transfer['received']>(limitMs, 'receive', port),
    from.agentResult<Transfer['sent']>(limitMs, 'send', to.address, port, `${bytes}`),
  ]);
  return { sent, received };
}

/** Returns a transfer timeout that allows one minute plus one second per megabyte. */
export const transferLimitMs = (bytes: number): number => 60_000 + Math.ceil(bytes / 1000);
