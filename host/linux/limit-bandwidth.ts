/**
 * Limits the bandwidth of a workload with token bucket filters (tbf). Both filters are on the host,
 * so the workload cannot remove or bypass them. A qdisc can only delay outgoing frames, so frames
 * from the workload are first redirected through an IFB device.
 *
 *   ingress:  bridge ─▶ tbf on the bridge port ─▶ workload
 *   egress:   workload ─▶ bridge port ─▶ tbf on the IFB device ─▶ bridge
 *
 * Source: tc-tbf(8), tc-mirred(8).
 */
import { errorText, WeaveError } from '../../lib/core/errors.ts';
import { Errno } from '../../lib/sys/libc.ts';
import { hasErrno } from '../../lib/sys/netlink/netlink.ts';
import {
  redirectIngress,
  setTokenBucket,
  type TbfParameters,
} from '../../lib/sys/netlink/traffic-control.ts';
import { deriveIfbName } from './interface-names.ts';
import { type NetnsHandle, runInsideNetns, withNetlink } from './netns-manager.ts';

export interface RateLimit {
  readonly bitsPerSecond: number;
  /** The amount that may be sent at full speed, or null to derive it from the rate. */
  readonly burstBits: number | null;
}

/** The limits for traffic to (ingress) and from (egress) a workload. Null means unlimited. */
export interface BandwidthLimits {
  readonly ingress: RateLimit | null;
  readonly egress: RateLimit | null;
}

/** The size of the tbf queue and of the default burst, in seconds of traffic at the rate limit. */
const BUFFER_SECONDS = 0.1;
/** The minimum queue size in frames, which is enough for TCP's initial congestion window. */
const MIN_BUFFER_FRAMES = 10;
const MAX_BUFFER_BYTES = 64 * 1024 * 1024;
/** The size of an Ethernet header with a VLAN tag. */
const FRAME_OVERHEAD_BYTES = 18;

/** Applies the limits to a bridge port. See `IpConfigurator.limitBandwidth`. */
export function limitBandwidth(
  host: NetnsHandle,
  portName: string,
  { ingress, egress }: BandwidthLimits,
): void {
  if (ingress === null && egress === null) return;
  try {
    withNetlink(host, (netlink) => {
      const { index: port, mtu } = netlink.link(portName);
      if (ingress !== null)
        runInsideNetns(host, () => setTokenBucket(port, sizeBucket(ingress, mtu)));
      if (egress === null) return;
      const name = deriveIfbName(portName);
      try {
        netlink.addIfb(name, mtu);
      } catch (error) {
        if (!hasErrno(error, Errno.EEXIST)) throw error;
      }
      const { index: ifb } = netlink.link(name);
      netlink.setUp(ifb);
      runInsideNetns(host, () => {
        setTokenBucket(ifb, sizeBucket(egress, mtu));
        redirectIngress(port, ifb);
      });
    });
  } catch (error) {
    throw new WeaveError(
      'ip-failed',
      `cannot apply the bandwidth limit: ${errorText(error)}; check that the kernel has the modules sch_tbf, sch_ingress, cls_u32, act_mirred and ifb, or remove the limit`,
      { cause: error },
    );
  }
}

function sizeBucket({ bitsPerSecond, burstBits }: RateLimit, mtu: number): TbfParameters {
  const frameBytes = mtu + FRAME_OVERHEAD_BYTES;
  const bytesPerSecond = Math.ceil(bitsPerSecond / 8);
  const queueBytes = Math.min(
    Math.max(Math.ceil(bytesPerSecond * BUFFER_SECONDS), MIN_BUFFER_FRAMES * frameBytes),
    MAX_BUFFER_BYTES,
  );
  // The burst size must be at least one full frame, because tbf drops frames that exceed it.
  const burstBytes =
    burstBits === null ? queueBytes : Math.max(Math.ceil(burstBits / 8), frameBytes);
  return { bytesPerSecond, burstBytes, queueBytes };
}
