/**
 * JSON endpoints for attaching workloads and for the host's own overlay addresses. Requests are
 * validated in workloads/http-routes.ts. Weave Net 2 has no such routes.
 */

import { defineGetEndpoint, definePostEndpoint } from '../core/http/json-endpoint.ts';
import type { Problem } from '../core/problem.ts';

export const IPAM_DISABLED_MESSAGE = 'IPAM is disabled on this router (--ipalloc-range is empty)';

export const WorkloadEndpoints = {
  /** `attach` and `expose` have no timeout because they block until an address is available. */
  attach: definePostEndpoint<AttachRequest, AddressesReply>('/attach', { timeoutMs: null }),
  detach: definePostEndpoint<DetachRequest, AddressesReply>('/detach'),
  attachments: defineGetEndpoint<{ readonly attachments: readonly WorkloadAttachmentInfo[] }>(
    '/attachments',
  ),
  expose: definePostEndpoint<ExposeRequest, AddressesReply>('/expose', { timeoutMs: null }),
  hide: definePostEndpoint<UnexposeRequest, AddressesReply>('/hide'),
  exposures: defineGetEndpoint<{ readonly exposures: readonly ExposedAddressInfo[] }>('/exposures'),
  /** Probes the bridge ports of VMs. It sends packets, so only root may call it. */
  vmCheck: definePostEndpoint<Record<string, never>, { readonly checks: readonly Problem[] }>(
    '/vms/check',
  ),
  /** Lists pending IPAM requests and problems. */
  ipamCheck: defineGetEndpoint<{ readonly problems: readonly Problem[] }>('/ipam/check', {
    disabledMessage: IPAM_DISABLED_MESSAGE,
  }),
};

/**
 * Specifies which address a workload should get. It has one of these forms:
 * - `10.2.1.5/24` or `ip:10.2.1.5/24`: this specific address.
 * - `net:10.2.1.0/24`: any free address in this subnet.
 * - `net:default`: any free address in the default subnet.
 *
 * A workload that requests an IPv4 address also gets the IPv6 address derived from it. A workload
 * that requests an address or subnet in the network's IPv6 range gets only an IPv6 address.
 */
export type AddressSpec = string;

const IPV4_CIDR = String.raw`\d{1,3}(?:\.\d{1,3}){3}\/\d{1,2}`;
const IPV6_CIDR = String.raw`[\da-fA-F.]*:[\da-fA-F:.]*\/\d{1,3}`;
/** Matches the syntax of an address request. The router does the full validation. */
export const ADDRESS_SPEC_PATTERN = new RegExp(
  `^(?:net:default|(?:net:|ip:)?(?:${IPV4_CIDR}|${IPV6_CIDR}))$`,
);

/**
 * The custom entries for a container's /etc/hosts. The container engine regenerates that file
 * whenever the container starts, so the router adds the entries again each time.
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
         * Whether to make this host the DNS server and default gateway of the network namespace.
         * Defaults to false. An existing default route is not replaced. The host is given an
         * overlay address for this purpose, and both settings are updated if that address changes.
         */
        readonly gateway?: boolean | undefined;
        /**
         * Whether the requested addresses are anycast addresses, which other workloads may also
         * use. Defaults to false.
         */
        readonly anycast?: boolean | undefined;
        /**
         * DNS names to register for the addresses, such as `web` or `web.weave.local`. A container
         * is also registered under its container name. If this field is null, no names are
         * registered for these addresses.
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

/**
 * Body of `POST /detach`. An entry of the form `net:SUBNET` in `addresses` removes all of the
 * workload's addresses in that subnet.
 */
export interface DetachRequest {
  readonly target: string;
  readonly addresses: readonly AddressSpec[];
}

/** Body of `POST /expose`. The response is an `AddressesReply`. */
export interface ExposeRequest {
  readonly addresses: readonly AddressSpec[];
  /** Whether to masquerade workload traffic to other networks. Defaults to true. */
  readonly masquerade?: boolean | undefined;
  /** Whether the underlay may connect to the addresses' subnets. Defaults to true. */
  readonly open?: boolean | undefined;
  /**
   * Whether the requested addresses are anycast addresses, which other hosts or workloads may also
   * use.
   */
  readonly anycast?: boolean | undefined;
}

/** Body of `POST /hide`. The response is an `AddressesReply`. */
export interface UnexposeRequest {
  readonly addresses: readonly AddressSpec[];
}

export interface AddressesReply {
  /** False if the requested state already held. */
  readonly changed: boolean;
  /** The addresses in CIDR notation, in request order. */
  readonly addresses: readonly string[];
  /**
   * A warning to show to the user, for example if some workloads cannot reach other networks. It
   * includes the reason.
   */
  readonly error?: string;
}

/** The placeholder container ID under which the host's own overlay addresses are listed. */
export const EXPOSE_PSEUDO_CONTAINER_ID = 'weave:expose';

/** A workload that is attached to the bridge, as listed by `GET /attachments`. */
export interface WorkloadAttachmentInfo {
  /**
   * Identifies the workload. This is the name or path of a network namespace, a PID, a container
   * ID, or the name or MAC address of a VM.
   */
  readonly target: string;
  /**
   * The container's ID and name, or null if the workload is not a container. `name` is null if the
   * container was not found in any container engine, such as Docker.
   */
  readonly container: { readonly id: string; readonly name: string | null } | null;
  /** The other containers that share this container's network namespace, if there are any. */
  readonly sidecars?: readonly { readonly id: string; readonly name: string }[];
  /**
   * MAC address of the workload's `ethwe` interface. In the entry for the host itself
   * (`weave:expose`), it is the MAC address of the bridge.
   */
  readonly mac: string;
  readonly cidrs: readonly string[];
  /** Whether this is a VM. The router cannot see a VM's prefix lengths, and assumes them. */
  readonly isVm?: boolean;
  /** Whether this is a powered-off VM. Its addresses remain reserved. */
  readonly isOff?: boolean;
}

/** One of this host's overlay addresses, as listed by `GET /exposures`. */
export interface ExposedAddressInfo {
  readonly cidr: string;
  /** Whether workload traffic to other networks is masqueraded. */
  readonly masquerade: boolean;
  /** Whether machines on the underlay may connect to the address's subnet through this host. */
  readonly open: boolean;
}
