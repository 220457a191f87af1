/**
 * Opens TAP devices and reads and writes their frames. A device is created in the network namespace
 * of the thread that opens it.
 * Source: Documentation/networking/tuntap.rst in the kernel tree, linux/if_tun.h.
 */
import { totalmem } from 'node:os';
import { type SysError, WeaveError } from '../../core/errors.ts';
import { checkSyscall, Errno, errno, libc, sysError } from '../libc.ts';
import { NativeMemory } from '../native-memory.ts';
import { AF_INET, createSocket, SOCK_DGRAM } from '../socket-options.ts';
import { createIfreq } from './interface-ioctl.ts';

const DEVICE_NODE = '/dev/net/tun';
const O_RDWR_NONBLOCK_CLOEXEC = 0x2 | 0x800 | 0x80000;
const TUNSETIFF = 0x400454ca;
const TUNSETPERSIST = 0x400454cb;
const TUNSETOFFLOAD = 0x400454d0;
const TUNSETTXFILTER = 0x400454d1;
const TUNGETIFF = 0x800454d2;
const TUNSETVNETHDRSZ = 0x400454d8;
const TUNSETSTEERINGEBPF = 0x800454e0;
const TUN_F_CSUM = 0x01;
/** TCP segmentation offload: TUN_F_TSO4 | TUN_F_TSO6. */
const TUN_F_TSO = 0x02 | 0x04;
/** UDP segmentation offload: TUN_F_USO4 | TUN_F_USO6. */
const TUN_F_USO = 0x20 | 0x40;
const IFF_TAP = 0x0002;
const IFF_MULTI_QUEUE = 0x0100;
const IFF_PERSIST = 0x0800;
const IFF_NO_PI = 0x1000;
const IFF_VNET_HDR = 0x4000;
/** Size of the basic `struct virtio_net_hdr`. */
const VNET_HEADER_BYTES = 10;
const FLAGS_OFFSET = 16;
const NAME_LIMIT = 15;
const SIOCSIFTXQLEN = 0x8943;
/**
 * Length of the TAP device's transmit queue, in frames. The kernel's default of 500 drops frames
 * during large bursts, for example when one uncompressed camera image is sent as 700 to 4,000
 * Ethernet frames. On small hosts, the length is reduced so that a full queue uses at most 1/16 of
 * RAM.
 */
const QUEUED_FRAMES = Math.max(500, Math.min(4096, Math.floor(totalmem() / 2 ** 20)));

export interface TapOptions {
  /**
   * The interface name, 1 to 15 bytes long. An existing persistent device with this name is reused.
   */
  readonly name: string;
  /** Whether the device survives the exit of this process and stays attached to its bridge. */
  readonly persist?: boolean;
  /**
   * Whether to enable offloads. Every frame is then preceded by a 10-byte virtio_net_hdr, and may
   * be a GSO frame or have a partial checksum.
   */
  readonly hasOffloads?: boolean;
  /**
   * Whether the kernel may deliver TCP GSO frames larger than the MTU. Requires `hasOffloads`, and
   * defaults to true.
   */
  readonly allowsTcpGso?: boolean;
  /**
   * Whether the kernel may also deliver UDP GSO frames, if it supports them. Requires
   * `allowsTcpGso`, and defaults to true.
   */
  readonly allowsUdpGso?: boolean;
  /**
   * Whether to create a multi-queue device. An existing single-queue persistent device is replaced.
   */
  readonly isMultiQueue?: boolean;
  /**
   * The descriptor of the eBPF program that chooses a TAP queue for each frame. Set this option
   * only when adding a queue to an existing persistent device.
   */
  readonly steeringProgramFd?: number;
}

export class Tap {
  readonly fd: number;
  /** The actual interface name. The kernel replaces `%d` in the requested name with a number. */
  readonly name: string;
  /**
   * Whether the kernel supports UDP GSO on TAP devices (Linux 6.2 and later). It is detected only
   * if offloads are enabled.
   */
  supportsUdpGso = false;

  private constructor(fd: number, name: string) {
    this.fd = fd;
    this.name = name;
  }

  /**
   * Creates a TAP device, or attaches to an existing one.
   * @throws {SysError} With a user-facing explanation in its message.
   */
  static open(options: TapOptions): Tap {
    if (options.name === '' || Buffer.byteLength(options.name) > NAME_LIMIT) {
      throw new WeaveError('interface-name-invalid', `invalid TAP name "${options.name}"`);
    }
    const fd = libc.open(DEVICE_NODE, O_RDWR_NONBLOCK_CLOEXEC);
    if (fd < 0) throw openError();
    try {
      const tap = new Tap(fd, attach(fd, options));
      tap.#setSteering(options.steeringProgramFd);
      // Clear any MAC address filter that a previous process left on the device. The router must
      // receive frames for all destination addresses.
      libc.ioctl(fd, TUNSETTXFILTER, new Uint8Array(8));
      setQueue(tap.name);
      tap.#setOffloads(options);
      if (options.persist !== undefined) tap.setPersist(options.persist);
      return tap;
    } catch (error) {
      libc.close(fd);
      throw error;
    }
  }

  /**
   * Sets the eBPF program that chooses a TAP queue for each frame. If `programFd` is undefined, any
   * program left by a previous process is removed.
   */
  #setSteering(programFd: number | undefined): void {
    const request = createIfreq('');
    request.setInt(0, programFd ?? -1);
    const result = libc.ioctl(this.fd, TUNSETSTEERINGEBPF, request.bytes);
    if (programFd === undefined) return;
    checkSyscall(
      result,
      'ioctl',
      `failed to attach the eBPF queue steering program to TAP device ${this.name}`,
    );
    libc.ioctl(this.fd, TUNGETIFF, request.bytes);
    // The caller wanted to add a queue to an existing persistent device. If the opened device is
    // not persistent, then the original was deleted and `open` has created a new device by
    // accident.
    if ((request.getShort(FLAGS_OFFSET) & IFF_PERSIST) !== 0) return;
    throw new WeaveError('tap-missing', `interface ${this.name} has disappeared`);
  }

  /**
   * Configures the offloads. They are always set explicitly, because a reused device keeps the
   * settings of the previous process.
   */
  #setOffloads({
    hasOffloads = false,
    allowsTcpGso = true,
    allowsUdpGso = true,
  }: TapOptions): void {
    if (!hasOffloads) {
      libc.ioctlWithValue(this.fd, TUNSETOFFLOAD, 0);
      return;
    }
    const size = new NativeMemory(8);
    size.setInt(0, VNET_HEADER_BYTES);
    const result = libc.ioctl(this.fd, TUNSETVNETHDRSZ, size.bytes);
    checkSyscall(
      result,
      'ioctl',
      `failed to set the virtio-net header size of TAP device ${this.name}`,
    );
    // Probe for UDP GSO. A kernel that does not support a flag rejects the call without changing
    // anything.
    this.supportsUdpGso = libc.ioctlWithValue(this.fd, TUNSETOFFLOAD, TUN_F_CSUM | TUN_F_USO) === 0;
    let features = TUN_F_CSUM;
    if (allowsTcpGso) features |= TUN_F_TSO | (allowsUdpGso && this.supportsUdpGso ? TUN_F_USO : 0);
    libc.ioctlWithValue(this.fd, TUNSETOFFLOAD, features);
  }

  /** Sets whether the device survives the exit of this process. */
  setPersist(persist: boolean): void {
    checkSyscall(
      libc.ioctlWithValue(this.fd, TUNSETPERSIST, persist ? 1 : 0),
      'ioctl',
      `persist ${this.name}`,
    );
  }

  /**
   * Reads one frame. Returns its length, or a negative errno: −EAGAIN if no frame is queued, or
   * −EBADFD if the interface has been deleted.
   */
  read(memory: NativeMemory, offset: number, bytes: number): number {
    const count = memory.read(this.fd, offset, bytes);
    return count < 0 ? failure() : count;
  }

  /**
   * Writes one frame. Returns its length, or a negative errno: −EIO if the interface is down,
   * −EBADFD if it has been deleted, or −EINVAL for a frame under 14 bytes.
   */
  write(frame: Uint8Array): number {
    const count = libc.write(this.fd, frame, frame.length);
    return count < 0 ? failure() : count;
  }

  /**
   * Writes one frame from several buffers, with the same results as `write`.
   * @param pieces An iovec array.
   */
  writev(pieces: NativeMemory, count: number): number {
    const bytes = pieces.writev(this.fd, count);
    return bytes < 0 ? failure() : bytes;
  }

  close(): void {
    libc.close(this.fd);
  }

  [Symbol.dispose](): void {
    this.close();
  }
}

/** Creates the device or attaches to an existing one, and returns its name. */
function attach(fd: number, { name, hasOffloads, isMultiQueue = false }: TapOptions): string {
  const request = createIfreq(name);
  const tryAs = (queues: number): boolean => {
    const flags = queues | IFF_TAP | IFF_NO_PI | (hasOffloads === true ? IFF_VNET_HDR : 0);
    request.setShort(FLAGS_OFFSET, flags);
    return libc.ioctl(fd, TUNSETIFF, request.bytes) >= 0;
  };
  if (!tryAs(isMultiQueue ? IFF_MULTI_QUEUE : 0)) {
    // The kernel returns EINVAL if an existing device has a different multi-queue mode, which
    // cannot be changed. If the caller needs multiple queues, replace the single-queue device. If
    // the caller needs only one queue, attach to the multi-queue device as it is.
    if (errno() !== Errno.EINVAL) throw createError(name);
    if (isMultiQueue) Tap.open({ name, persist: false }).close();
    if (!tryAs(IFF_MULTI_QUEUE)) throw createError(name);
  }
  return request.getText(0, 16);
}

/**
 * Sets the transmit queue length. If there is not enough memory, the kernel keeps the current
 * queue.
 */
function setQueue(name: string): void {
  const fd = createSocket(AF_INET, SOCK_DGRAM, 0);
  const request = createIfreq(name);
  request.setInt(FLAGS_OFFSET, QUEUED_FRAMES);
  libc.ioctl(fd, SIOCSIFTXQLEN, request.bytes);
  libc.close(fd);
}

/** Returns the negated errno of the last call, or −EAGAIN if errno has since been cleared. */
function failure(): number {
  return -(errno() || Errno.EAGAIN);
}

function openError(): SysError {
  switch (errno()) {
    case Errno.ENOENT:
    case Errno.ENXIO:
    case Errno.ENODEV:
      return sysError(
        'open',
        `${DEVICE_NODE} is missing: load the kernel module "tun", or pass the device to the container`,
      );
    case Errno.EPERM:
    case Errno.EACCES:
      return sysError(
        'open',
        `no permission to use ${DEVICE_NODE}: run as root, and pass the device to the container`,
      );
    default:
      return sysError('open', DEVICE_NODE);
  }
}

function createError(name: string): SysError {
  switch (errno()) {
    case Errno.EPERM:
      return sysError('ioctl', `no permission to create ${name}: CAP_NET_ADMIN is required`);
    case Errno.EBUSY:
      return sysError('ioctl', `interface ${name} is in use by another process`);
    case Errno.EINVAL:
      return sysError('ioctl', `interface ${name} already exists and is not a TAP device`);
    default:
      return sysError('ioctl', `create ${name}`);
  }
}
