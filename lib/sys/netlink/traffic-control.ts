/**
 * Attaches eBPF programs to the ingress or egress of an interface. They stay attached after this
 * process exits. TCX is used where available. Otherwise programs are attached as tc
 * filters on a clsact qdisc. The kernel runs tc filters after any TCX programs.
 *
 * Also provides the qdisc and the filter that bandwidth limits need.
 * Source: tc(8), tc-bpf(8), linux/pkt_sched.h, linux/pkt_cls.h, linux/tc_act/tc_mirred.h.
 */

import { Errno } from '../libc.ts';
import { hasErrno, NETLINK_ROUTE, Netlink } from './netlink.ts';
import {
  NetlinkWriter,
  NLM_F_ACK,
  NLM_F_CREATE,
  NLM_F_DUMP,
  NLM_F_EXCL,
  NLM_F_REPLACE,
  NLM_F_REQUEST,
  parseNetlinkAttributes,
  parseStringAttribute,
} from './netlink-message.ts';
import {
  type AttachedProgram,
  attachTcx,
  detachTcx,
  type LoadedProgram,
  listTcxPrograms,
  type TcDirection,
} from './tcx.ts';

const RTM_NEWQDISC = 36;
const RTM_NEWTFILTER = 44;
const RTM_DELTFILTER = 45;
const RTM_GETTFILTER = 46;
const CLSACT_HANDLE = 0xffff_0000;
const CLSACT_PARENT = 0xffff_fff1;
const PARENTS = { in: 0xffff_fff2, out: 0xffff_fff3 } as const;
const TCA_KIND = 1;
const TCA_OPTIONS = 2;
const TCA_BPF = { fd: 6, name: 7, flags: 8, id: 11 } as const;
/** Direct-action mode, in which the program's return value is the verdict for the packet. */
const DIRECT_ACTION = 1;
/** The `tcm_info` value for priority 1 and all protocols (ETH_P_ALL in network byte order). */
const ALL_PROTOCOLS_INFO = (1 << 16) | 0x0300;
/** The same for priority 2, so that a redirect runs after the eBPF programs. */
const REDIRECT_INFO = (2 << 16) | 0x0300;
const ROOT_PARENT = 0xffff_ffff;
const TBF_HANDLE = 0x1_0000;
const TCA_TBF = { parameters: 1, rate64: 4, burst: 6 } as const;
const TC_LINKLAYER_ETHERNET = 1;
const TCA_U32 = { selector: 5, actions: 7 } as const;
/** The u32 filter handle `800::800`, which is the first entry of the default hash table. */
const U32_HANDLE = 0x8000_0800;
const TC_U32_TERMINAL = 1;
const TCA_MIRRED_PARAMETERS = 2;
const TCA_EGRESS_REDIRECT = 1;
const TC_ACT_STOLEN = 4;
/** The handle of our eBPF filters. The usual value, 1, would replace another program's filter. */
const HANDLE = 0x574e;
const BODY_BYTES = 20;
const CHANGE = NLM_F_REQUEST | NLM_F_ACK;

/** Return values of a tc program. See `TC_ACT_…` in linux/pkt_cls.h. */
export const TcVerdict = { next: -1, pass: 0, drop: 2 } as const;

/**
 * Attaches a program, atomically replacing the previous one. Uses TCX if the kernel supports it.
 * @param device The interface index.
 * @throws {SysError} `ENODEV` if the interface does not exist. If the kernel lacks clsact or
 *   cls_bpf, the code is `EOPNOTSUPP` or `ENOENT`.
 */
export function attachProgram(
  device: number,
  direction: TcDirection,
  program: LoadedProgram,
): void {
  // If the program was attached with TCX, remove any tc filter of the same name that a previous
  // router process left behind. Otherwise, fall back to a tc filter.
  if (attachTcx(device, direction, program)) detachFilter(device, direction, program.name);
  else attachFilter(device, direction, program);
}

/**
 * Attaches an eBPF program as a classic tc filter, even if the kernel supports TCX.
 * @throws {SysError} `EINVAL` at the egress of an interface that has an `ingress` qdisc.
 */
export function attachFilter(device: number, direction: TcDirection, program: LoadedProgram): void {
  addClsact(device, direction);
  const flags = CHANGE | NLM_F_CREATE;
  const writer = message(
    RTM_NEWTFILTER,
    flags,
    device,
    HANDLE,
    PARENTS[direction],
    ALL_PROTOCOLS_INFO,
  )
    .attributeText(TCA_KIND, 'bpf')
    .nest(TCA_OPTIONS, (options) =>
      options
        .attributeU32(TCA_BPF.fd, program.fd)
        .attributeText(TCA_BPF.name, program.name)
        .attributeU32(TCA_BPF.flags, DIRECT_ACTION),
    );
  sendRequest(writer, `attach program ${program.name}`);
}

/**
 * Detaches the named program, whether it uses TCX or a tc filter. Does nothing if it is not
 * attached.
 */
export function detachProgram(device: number, direction: TcDirection, name: string): void {
  detachTcx(device, direction, name);
  detachFilter(device, direction, name);
}

function detachFilter(device: number, direction: TcDirection, name: string): void {
  if (!filters(device, direction).some((program) => program.name === name)) return;
  const place = [device, HANDLE, PARENTS[direction], ALL_PROTOCOLS_INFO] as const;
  const writer = message(RTM_DELTFILTER, CHANGE, ...place);
  sendRequest(writer.attributeText(TCA_KIND, 'bpf'), `detach program ${name}`);
}

/**
 * Returns the ID and name of every attached program in execution order, including those of other
 * processes.
 */
export function listAttachedPrograms(device: number, direction: TcDirection): AttachedProgram[] {
  return [...listTcxPrograms(device, direction), ...filters(device, direction)];
}

function filters(device: number, direction: TcDirection): AttachedProgram[] {
  using socket = new Netlink(NETLINK_ROUTE);
  const flags = NLM_F_REQUEST | NLM_F_DUMP;
  const request = (): NetlinkWriter =>
    message(RTM_GETTFILTER, flags, device, 0, PARENTS[direction]);
  return socket.dump(request, 'list tc filters').flatMap(({ body }) => {
    const filter = parseNetlinkAttributes(body.subarray(BODY_BYTES));
    const options = filter.get(TCA_OPTIONS);
    if (parseStringAttribute(filter.get(TCA_KIND)) !== 'bpf' || options === undefined) return [];
    const program = parseNetlinkAttributes(options);
    const id = program.get(TCA_BPF.id)?.readUInt32LE(0);
    return id === undefined ? [] : [{ id, name: parseStringAttribute(program.get(TCA_BPF.name)) }];
  });
}

export interface TbfParameters {
  readonly bytesPerSecond: number;
  readonly burstBytes: number;
  /** The size of the queue in which frames wait for tokens. */
  readonly queueBytes: number;
}

/**
 * Limits an interface's transmit rate by replacing its root qdisc with a token bucket filter.
 * @throws {SysError} `ENOENT` if the kernel lacks sch_tbf.
 */
export function setTokenBucket(device: number, bucket: TbfParameters): void {
  // `struct tc_tbf_qopt` starts with a 12-byte rate and a 12-byte peak rate, followed by the limit.
  const parameters = Buffer.alloc(36);
  parameters.writeUInt8(TC_LINKLAYER_ETHERNET, 1);
  parameters.writeUInt32LE(Math.min(bucket.bytesPerSecond, 0xffff_ffff), 8);
  parameters.writeUInt32LE(bucket.queueBytes, 24);
  const rate = Buffer.alloc(8);
  rate.writeBigUInt64LE(BigInt(bucket.bytesPerSecond));
  const flags = CHANGE | NLM_F_CREATE | NLM_F_REPLACE;
  const writer = message(RTM_NEWQDISC, flags, device, TBF_HANDLE, ROOT_PARENT)
    .attributeText(TCA_KIND, 'tbf')
    .nest(TCA_OPTIONS, (options) =>
      options
        .attribute(TCA_TBF.parameters, parameters)
        .attribute(TCA_TBF.rate64, rate)
        .attributeU32(TCA_TBF.burst, bucket.burstBytes),
    );
  sendRequest(writer, 'add tbf qdisc');
}

/**
 * Redirects all frames that `device` receives to the transmit queue of `target`. Idempotent.
 * @throws {SysError} `ENOENT` if the kernel lacks clsact, cls_u32 or act_mirred.
 */
export function redirectIngress(device: number, target: number): void {
  // A `struct tc_u32_sel` without keys matches every frame.
  const selector = Buffer.alloc(16);
  selector.writeUInt8(TC_U32_TERMINAL, 0);
  // `struct tc_mirred` has the verdict at offset 8, the mode at 20 and the interface index at 24.
  const mirred = Buffer.alloc(28);
  mirred.writeUInt32LE(TC_ACT_STOLEN, 8);
  mirred.writeUInt32LE(TCA_EGRESS_REDIRECT, 20);
  mirred.writeUInt32LE(target, 24);
  const writeAction = (action: NetlinkWriter): NetlinkWriter =>
    action
      .attributeText(TCA_KIND, 'mirred')
      .nest(TCA_OPTIONS, (options) => options.attribute(TCA_MIRRED_PARAMETERS, mirred));
  const place = [device, U32_HANDLE, PARENTS.in, REDIRECT_INFO] as const;
  const writer = message(RTM_NEWTFILTER, CHANGE | NLM_F_CREATE, ...place)
    .attributeText(TCA_KIND, 'u32')
    .nest(TCA_OPTIONS, (options) =>
      options
        .attribute(TCA_U32.selector, selector)
        .nest(TCA_U32.actions, (actions) => actions.nest(1, writeAction)),
    );
  addClsact(device, 'in');
  sendRequest(writer, 'add redirect filter');
}

/** Adds the clsact qdisc, which provides the ingress and egress hooks, unless it already exists. */
function addClsact(device: number, direction: TcDirection): void {
  // An `ingress` qdisc would run an egress filter at ingress. Without EXCL, the kernel rejects it.
  const flags = CHANGE | NLM_F_CREATE | (direction === 'in' ? NLM_F_EXCL : 0);
  const writer = message(RTM_NEWQDISC, flags, device, CLSACT_HANDLE, CLSACT_PARENT);
  try {
    sendRequest(writer.attributeText(TCA_KIND, 'clsact'), 'add clsact');
  } catch (error) {
    if (!hasErrno(error, Errno.EEXIST)) throw error;
  }
}

/** Starts a traffic control request with a `struct tcmsg`. */
function message(
  type: number,
  flags: number,
  device: number,
  handle: number,
  parent: number,
  info = 0,
): NetlinkWriter {
  return new NetlinkWriter(type, flags).u32(0).u32(device).u32(handle).u32(parent).u32(info);
}

function sendRequest(writer: NetlinkWriter, operation: string): void {
  using socket = new Netlink(NETLINK_ROUTE);
  socket.request(writer, operation);
}
