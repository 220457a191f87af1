/**
 * A TAP device: a network interface whose frames this process reads and writes. It appears in the
 * network namespace of the thread that opens it. Source: Documentation/networking/tuntap.rst of
 * the kernel, ioctl numbers of linux/if_tun.h.
 */
import { totalmem } from 'node:os';
import { type SysError, WeaveError } from '../../core/errors.js';
import { check, Errno, errno, libc, sysError } from '../libc.js';
import { Memory } from '../memory.js';
import { AF_INET, SOCK_CLOEXEC, SOCK_DGRAM } from '../socket.js';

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
/** TUN_F_TSO4 | TUN_F_TSO6 */
const TUN_F_TSO = 0x02 | 0x04;
/** TUN_F_USO4 | TUN_F_USO6 */
const TUN_F_USO = 0x20 | 0x40;
const IFF_TAP = 0x0002;
const IFF_MULTI_QUEUE = 0x0100;
const IFF_PERSIST = 0x0800;
const IFF_NO_PI = 0x1000;
const IFF_VNET_HDR = 0x4000;
/** Of `struct virtio_net_hdr` without later additions. */
const VNET_HEADER_BYTES = 10;
/** `struct ifreq`: name, then flags. */
const IFREQ_BYTES = 40;
const FLAGS_OFFSET = 16;
const NAME_LIMIT = 15;
const SIOCSIFTXQLEN = 0x8943;
/**
 * Frames that wait for the reader; others are lost. An uncompressed camera image comes as a burst
 * of 700 to 4,000. On small machines fewer wait, as those of 64 KiB are to take a sixteenth of the
 * memory at most. By default the kernel keeps 500.
 */
const QUEUED_FRAMES = Math.max(500, Math.min(4096, Math.floor(totalmem() / 2 ** 20)));

export interface TapOptions {
  /** Name of the interface, 1 to 15 bytes. A persistent device of this name is adopted. */
  readonly name: string;
  /** The device outlives the process and stays a port of its bridge. */
  readonly persist?: boolean;
  /**
   * Every frame, read or written, has a 10-byte virtio_net_hdr before it; frames may be large ones
   * to be cut into segments, with checksums left open.
   */
  readonly offloads?: boolean;
  /** With offloads: whether TCP frames read may be larger than the MTU. Default true. */
  readonly segmentation?: boolean;
  /** With segmentation: whether UDP frames may be, too, if the kernel can. Default true. */
  readonly largeUdp?: boolean;
  /** Further queues may follow. A persistent device that can't have them is replaced. */
  readonly isMultiQueue?: boolean;
  /** This is a further queue of a persistent device, and this eBPF program chooses among all. */
  readonly steeringFd?: number;
}

export class Tap {
  readonly fd: number;
  /** As the kernel has it: a `%d` in the wished name has become a number. */
  readonly name: string;
  /** With offloads: the kernel knows large frames of UDP (Linux 6.2 or later). */
  knowsLargeUdp = false;

  private constructor(fd: number, name: string) {
    this.fd = fd;
    this.name = name;
  }

  /** @throws {SysError} with a sentence for the user in its text. */
  static open(options: TapOptions): Tap {
    if (options.name === '' || Buffer.byteLength(options.name) > NAME_LIMIT) {
      throw new WeaveError('interface-name-invalid', `invalid TAP name "${options.name}"`);
    }
    const fd = libc.open(DEVICE_NODE, O_RDWR_NONBLOCK_CLOEXEC);
    if (fd < 0) throw openError();
    try {
      const tap = new Tap(fd, attach(fd, options));
      tap.#setSteering(options.steeringFd);
      // An adopted device may have a receive filter from an earlier process; all frames are needed.
      libc.ioctl(fd, TUNSETTXFILTER, new Memory(8).address);
      setQueue(tap.name);
      tap.#setOffloads(options);
      if (options.persist !== undefined) tap.setPersist(options.persist);
      return tap;
    } catch (error) {
      libc.close(fd);
      throw error;
    }
  }

  /** @param programFd undefined removes the program of an earlier process. */
  #setSteering(programFd: number | undefined): void {
    const request = new Memory(IFREQ_BYTES);
    request.setInt(0, programFd ?? -1);
    const result = libc.ioctl(this.fd, TUNSETSTEERINGEBPF, request.address);
    if (programFd === undefined) return;
    check(result, 'ioctl', `steering of ${this.name}`);
    libc.ioctl(this.fd, TUNGETIFF, request.address);
    // Otherwise opening has just created the device, and this would be its first queue.
    if ((request.getShort(FLAGS_OFFSET) & IFF_PERSIST) !== 0) return;
    throw new WeaveError('tap-missing', `interface ${this.name} has disappeared`);
  }

  /** Both are always set, because an adopted device has the settings of its last owner. */
  #setOffloads({ offloads = false, segmentation = true, largeUdp = true }: TapOptions): void {
    if (!offloads) {
      libc.ioctl(this.fd, TUNSETOFFLOAD, 0);
      return;
    }
    const size = new Memory(8);
    size.setInt(0, VNET_HEADER_BYTES);
    const result = libc.ioctl(this.fd, TUNSETVNETHDRSZ, size.address);
    check(result, 'ioctl', `header size of ${this.name}`);
    // A kernel refuses what it does not know, and changes nothing then.
    this.knowsLargeUdp = libc.ioctl(this.fd, TUNSETOFFLOAD, TUN_F_CSUM | TUN_F_USO) === 0;
    let features = TUN_F_CSUM;
    if (segmentation) features |= TUN_F_TSO | (largeUdp && this.knowsLargeUdp ? TUN_F_USO : 0);
    libc.ioctl(this.fd, TUNSETOFFLOAD, features);
  }

  /** @throws {SysError} */
  setPersist(persist: boolean): void {
    check(libc.ioctl(this.fd, TUNSETPERSIST, persist ? 1 : 0), 'ioctl', `persist ${this.name}`);
  }

  /**
   * One frame into memory. @returns its bytes, or a negative error number: −EAGAIN if none
   * waits, −EBADFD if the interface has been deleted.
   */
  read(address: number, bytes: number): number {
    const count = libc.read(this.fd, address, bytes);
    return count < 0 ? failure() : count;
  }

  /**
   * One frame out of memory. @returns its bytes, or a negative error number: −EIO while the
   * interface is down, −EBADFD if it has been deleted, −EINVAL for less than 14 bytes.
   */
  write(address: number, bytes: number): number {
    const count = libc.write(this.fd, address, bytes);
    return count < 0 ? failure() : count;
  }

  /** The same for a frame in pieces. @param pieces address of an array of iovecs. */
  writev(pieces: number, count: number): number {
    const bytes = libc.writev(this.fd, pieces, count);
    return bytes < 0 ? failure() : bytes;
  }

  close(): void {
    libc.close(this.fd);
  }
}

/** Creates or adopts the device. @returns its name. */
function attach(fd: number, { name, offloads, isMultiQueue = false }: TapOptions): string {
  const request = new Memory(IFREQ_BYTES);
  request.setText(0, name);
  const tryAs = (queues: number): boolean => {
    const flags = queues | IFF_TAP | IFF_NO_PI | (offloads === true ? IFF_VNET_HDR : 0);
    request.setShort(FLAGS_OFFSET, flags);
    return libc.ioctl(fd, TUNSETIFF, request.address) >= 0;
  };
  if (!tryAs(isMultiQueue ? IFF_MULTI_QUEUE : 0)) {
    // A device keeps the kind that it was created with. One for several queues also works with one.
    if (errno() !== Errno.EINVAL) throw createError(name);
    if (isMultiQueue) Tap.open({ name, persist: false }).close();
    if (!tryAs(IFF_MULTI_QUEUE)) throw createError(name);
  }
  return request.getText(0, 16);
}

/** Without the memory for it, the kernel keeps the queue that it has. */
function setQueue(name: string): void {
  const fd = check(libc.socket(AF_INET, SOCK_DGRAM | SOCK_CLOEXEC, 0), 'socket');
  const request = new Memory(IFREQ_BYTES);
  request.setText(0, name);
  request.setInt(FLAGS_OFFSET, QUEUED_FRAMES);
  libc.ioctl(fd, SIOCSIFTXQLEN, request.address);
  libc.close(fd);
}

/** If errno was lost between the call and here, "try again" is the harmless choice. */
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
      return sysError('ioctl', `interface ${name} exists already and is not a TAP device`);
    default:
      return sysError('ioctl', `create ${name}`);
  }
}
