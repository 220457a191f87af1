/**
 * JSON endpoints for attaching workloads and for the host's own overlay addresses. Requests are
 * validated in workloads/routes.ts. Weave Net 2 has no such routes.
 */
import { defineGetEndpoint, definePostEndpoint } from '../core/json-endpoint.js';
import type { DiagnosticFinding } from './findings.js';

export const IPAM_DISABLED_MESSAGE = 'IPAM is disabled on this router (--ipalloc-range is empty)';

export const WorkloadEndpoints = {
  /** `attach` and `expose` have no timeout because they block until an address is available. */
  attach: definePostEndpoint<AttachRequest, AddressesReply>('/attach', { timeoutMs: null }),
  detach: definePostEndpoint<DetachRequest, AddressesReply>('/detach'),
  attachments: defineGetEndpoint<{ readonly attachments: readonly WorkloadAttachmentInfo[] }>(
    '/attachments',
  ),
  expose: definePostEndpoint<ExposeRequest, AddressesReply>('/expose', { timeoutMs: null }),
  hide: definePostEndpoint<HideRequest, AddressesReply>('/hide'),
  exposures: defineGetEndpoint<{ readonly exposures: readonly ExposedAddressInfo[] }>('/exposures'),
  /** Lists pending IPAM requests and problems. */
  ipamCheck: defineGetEndpoint<{ readonly findings: readonly DiagnosticFinding[] }>('/ipam/check', {
    disabledMessage: IPAM_DISABLED_MESSAGE,
  }),
};

/**
 * An address request: a specific address (`10.2.1.5/24` or `ip:10.2.1.5/24`), any free address in a
 * subnet (`net:10.2.1.0/24`), or any free address in the default subnet (`net:default`). An IPv4
 * address comes with a derived IPv6 address. Requesting an address or subnet in the network's IPv6
 * range assigns no IPv4 address.
 */
export type AddressSpec = string;

const IPV4_CIDR = String.raw`\d{1,3}(?:\.\d{1,3}){3}\/\d{1,2}`;
const IPV6_CIDR = String.raw`[\da-fA-F.]*:[\da-fA-F:.]*\/\d{1,3}`;
/** Matches the syntax of an address request. The router does the full validation. */
export const ADDRESS_SPEC_PATTERN = new RegExp(
  `^(?:net:default|(?:net:|ip:)?(?:${IPV4_CIDR}|${IPV6_CIDR}))$`,
);

/**
 * Entries to restore in a container's /etc/hosts, which the engine regenerates on every restart.
 */
export interface EtcHostsSpec {
  /** Whether to map the container's own names to its overlay addresses. */
  readonly own: boolean;
  /** Additional entries, each formatted as `ADDRESS<tab>NAME`. */
  readonly others: readonly string[];
}

/**
 * Body of `POST /attach`. The response is an `AddressesReply`, or HTTP 400 with the name of the
 * invalid field.
 */
export interface AttachRequest {
  /** The workload: a network namespace (name or path), a PID or a container ID. */
  readonly target: string;
  /** The requested addresses. An empty list means `net:default`. */
  readonly addresses: readonly AddressSpec[];
  readonly options?:
    | {
        /** Whether to route multicast (224.0.0.0/4) through the overlay. Defaults to true. */
        readonly multicastRoute?: boolean | undefined;
        /**
         * Whether to use this host as the network namespace's DNS server and default gateway. An
         * existing default route is kept. The host is given an overlay address for this purpose,
         * and both settings are updated if that address changes. Defaults to false.
         */
        readonly gateway?: boolean | undefined;
        /**
         * Whether the requested addresses are anycast addresses, which other workloads may also
         * use. Defaults to false.
         */
        readonly anycast?: boolean | undefined;
        /**
         * DNS names for the addresses, such as `web` or `web.weave.local`. Containers are also
         * registered under their own name. Null disables DNS registration for these addresses.
         */
        readonly names?: readonly string[] | null | undefined;
        /**
         * The entries that the client writes to the container's /etc/hosts after attaching. The
         * router restores them when the container restarts. Defaults to null, meaning no entries.
         */
        readonly hosts?: EtcHostsSpec | null | undefined;
      }
    | undefined;
}

/** Body of `POST /detach`. Here, a `net:` request selects all addresses in that subnet. */
export interface DetachRequest {
  readonly target: string;
  readonly addresses: readonly AddressSpec[];
}

/** Body of `POST /expose`. The response is an `AddressesReply`. */
export interface ExposeRequest {
  readonly addresses: readonly AddressSpec[];
  /** Whether to masquerade workload traffic to other networks. Defaults to true. */
  readonly masquerade?: boolean | undefined;
  /**
   * Whether the requested addresses are anycast addresses, which other hosts or workloads may also
   * use.
   */
  readonly anycast?: boolean | undefined;
}

/** Body of `POST /hide`. The response is an `AddressesReply`. */
export interface HideRequest {
  readonly addresses: readonly AddressSpec[];
}

export interface AddressesReply {
  /** The addresses in CIDR notation, in request order. */
  readonly addresses: readonly string[];
  /** A warning that some workloads cannot reach other networks, with the reason. */
  readonly fault?: string;
}

/** The pseudo-target that owns the host's own overlay addresses. */
export const EXPOSE_PSEUDO_CONTAINER_ID = 'weave:expose';

/** The pseudo-container that owns the DNS records of hosts. */
export const HOST_DNS_PSEUDO_CONTAINER_ID = 'weave:host';

/** A workload that is attached to the bridge, as listed by `GET /attachments`. */
export interface WorkloadAttachmentInfo {
  /** A network namespace (name or path), PID, container ID, or VM name or MAC address. */
  readonly target: string;
  /**
   * The container's ID and name, or null if the workload is not a container. `name` is null if no
   * container engine knows the container.
   */
  readonly container: { readonly id: string; readonly name: string | null } | null;
  /** MAC address of the workload's `ethwe` interface, or of the bridge for `weave:expose`. */
  readonly mac: string;
  readonly cidrs: readonly string[];
  /** Whether this is a powered-off VM. Its addresses remain reserved. */
  readonly isOff?: boolean;
}

/** One of this host's overlay addresses, as listed by `GET /exposures`. */
export interface ExposedAddressInfo {
  readonly cidr: string;
  /** Whether workload traffic to other networks is masqueraded. */
  readonly masquerade: boolean;
}
