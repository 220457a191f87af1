/**
 * JSON bodies of the routes for workloads and for this host's own addresses. The original has no
 * such routes. workloads/routes.ts checks the requests.
 */
import { getEndpoint, postEndpoint } from '../core/json-endpoint.js';
import type { Finding } from './findings.js';

export const ALLOCATOR_OFF = 'the allocator of this router is off (--ipalloc-range is empty)';

export const WorkloadEndpoints = {
  /** Has no timeout, because it waits until the allocator has a free address. So does `expose`. */
  attach: postEndpoint<AttachRequest, AddressesReply>('/attach', { timeoutMs: null }),
  detach: postEndpoint<DetachRequest, AddressesReply>('/detach'),
  attachments: getEndpoint<{ readonly attachments: readonly AttachmentView[] }>('/attachments'),
  expose: postEndpoint<ExposeRequest, AddressesReply>('/expose', { timeoutMs: null }),
  hide: postEndpoint<HideRequest, AddressesReply>('/hide'),
  exposures: getEndpoint<{ readonly exposures: readonly ExposureView[] }>('/exposures'),
  /** Lists the pending requests and the problems of the allocator. */
  ipamCheck: getEndpoint<{ readonly findings: readonly Finding[] }>('/ipam/check', {
    disabledMessage: ALLOCATOR_OFF,
  }),
};

/**
 * A requested address: exactly `10.2.1.5/24` (or `ip:10.2.1.5/24`), any free one of a subnet
 * (`net:10.2.1.0/24`), or any free one of the default subnet (`net:default`). It brings an IPv6
 * address. With an IPv6 address or subnet, of the network's IPv6 range, there is no IPv4 address.
 */
export type AddressText = string;

const IPV4_CIDR = String.raw`\d{1,3}(?:\.\d{1,3}){3}\/\d{1,2}`;
const IPV6_CIDR = String.raw`[\da-fA-F.]*:[\da-fA-F:.]*\/\d{1,3}`;
/** What the text of a requested address looks like. Whether it is one, the router tells. */
export const ADDRESS_FORM = new RegExp(
  `^(?:net:default|(?:net:|ip:)?(?:${IPV4_CIDR}|${IPV6_CIDR}))$`,
);

/** What a container gets again when it starts anew: its engine writes the file anew, too. */
export interface HostsWishes {
  /** Its own names lead to its addresses. */
  readonly own: boolean;
  /** Lines for other names, `ADDRESS<tab>NAME`. */
  readonly others: readonly string[];
}

/** `POST /attach`. Answers 200 with `AddressesReply`, 400 with the field and what is expected. */
export interface AttachRequest {
  /** Network namespace (name or path), process id or container id. */
  readonly target: string;
  /** Empty means `net:default`. */
  readonly addresses: readonly AddressText[];
  readonly options?:
    | {
        /** Route multicast (224.0.0.0/4) through the overlay. Default: true. */
        readonly multicastRoute?: boolean | undefined;
        /**
         * A network namespace gets a default route through this host, unless it has one, and its
         * name server. Both follow what becomes of this host, which gets an address for it.
         * Default: false.
         */
        readonly gateway?: boolean | undefined;
        /** Exact addresses may be in use elsewhere, on purpose. Default: false. */
        readonly anycast?: boolean | undefined;
        /**
         * DNS names for all addresses: `web` or `web.weave.local`. Containers have a name without
         * that; null: these addresses have none.
         */
        readonly names?: readonly string[] | null | undefined;
        /**
         * What the client writes into a container's /etc/hosts afterwards. The router only does so
         * again when the container starts anew. Default: null, nothing.
         */
        readonly hosts?: HostsWishes | null | undefined;
      }
    | undefined;
}

/** `POST /detach`. Answers like `POST /attach`. `net:` means all addresses of that subnet. */
export interface DetachRequest {
  readonly target: string;
  readonly addresses: readonly AddressText[];
}

/** `POST /expose`. Answers like `POST /attach`. */
export interface ExposeRequest {
  readonly addresses: readonly AddressText[];
  /** Masquerade traffic to other networks as this host. Default: true. */
  readonly masquerade?: boolean | undefined;
  /** As for `POST /attach`. */
  readonly anycast?: boolean | undefined;
}

/** `POST /hide`. Answers like `POST /attach`. */
export interface HideRequest {
  readonly addresses: readonly AddressText[];
}

export interface AddressesReply {
  /** With prefix, in the order of the request. */
  readonly addresses: readonly string[];
  /** Which workloads reach no other networks, and why; absent: they do. */
  readonly fault?: string;
}

/** `target` of the addresses of the host itself. */
export const EXPOSED_TARGET = 'weave:expose';

/** In the same place, what the names of hosts belong to. */
export const HOST_IDENT = 'weave:host';

/** A workload with an interface on the bridge, from `GET /attachments`. */
export interface AttachmentView {
  /** Network namespace (name or path), process id, container id, or name or MAC of a machine. */
  readonly target: string;
  /** null: not a container. `name` is null if no container engine knows it. */
  readonly container: { readonly id: string; readonly name: string | null } | null;
  /** MAC of its interface `ethwe`, or of the bridge for `weave:expose`. */
  readonly mac: string;
  readonly cidrs: readonly string[];
  /** A virtual machine that is off; its addresses stay its own. */
  readonly isOff?: boolean;
}

/** An address of this host on the overlay, from `GET /exposures`. */
export interface ExposureView {
  readonly cidr: string;
  /** Traffic to other networks is masqueraded as this host. */
  readonly masquerade: boolean;
}
