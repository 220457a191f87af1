/**
 * The entry point of the dashboard's browser code. It lays out the page, and holds the search text
 * and the selected host.
 */

import { render } from 'preact';
import { useEffect, useLayoutEffect, useRef, useState } from 'preact/hooks';
import type { HostStatusSummary } from '../../../lib/api/network-overview.ts';
import { AccessCard } from './access-card.tsx';
import { Card, Command, CopyButton, ToggleHost } from './controls.tsx';
import { useRetainedFocus } from './hooks.ts';
import { HostDetails } from './host-details.tsx';
import { HostTable } from './host-table.tsx';
import { MAX_HOSTS_ON_NETWORK_MAP, NetworkMap } from './network-map.tsx';
import { RttMatrix } from './rtt-matrix.tsx';
import { createSearch, type Search } from './search.ts';
import { Facts, Headline, ProblemList } from './summary.tsx';
import {
  DockerNetworkTable,
  DropTable,
  EventTable,
  FlowTable,
  MulticastTable,
  RouteTable,
  WorkloadTable,
} from './tables.tsx';
import { hostId, type NetworkStatus, useNetwork } from './use-network-status.ts';

function App() {
  const { network, isStale } = useNetwork();
  const [query, setQuery] = useState('');
  const [selectedId, setSelectedId] = useState<string | null>(null);
  useRetainedFocus();
  useLayoutEffect(() => {
    document.getElementById('details')?.scrollIntoView({ block: 'nearest' });
  }, [selectedId]);
  useEffect(() => {
    const closeOnEscape = ({ key }: KeyboardEvent): void => {
      if (key === 'Escape') setSelectedId(null);
    };
    document.addEventListener('keydown', closeOnEscape);
    return () => document.removeEventListener('keydown', closeOnEscape);
  }, []);
  const toggleHost = (host: HostStatusSummary): void =>
    setSelectedId(hostId(host) === selectedId ? null : hostId(host));
  const self = network?.hosts[0];
  return (
    <ToggleHost.Provider value={toggleHost}>
      <header>
        <p>
          <b>Weave Net</b>
          <span id="own">
            <span>{self?.nickname}</span>
            {self?.address && <CopyButton>{self.address}</CopyButton>}
            {self?.dnsName && <CopyButton>{self.dnsName}</CopyButton>}
          </span>
        </p>
        <SearchBox onSearch={setQuery} />
      </header>
      <main class={isStale ? 'stale' : undefined}>
        <div id="verdict">
          <Headline network={network} isStale={isStale} />
          {network && <Facts network={network} />}
        </div>
        {network && <ProblemList network={network} />}
        {network && (
          <Columns
            network={network}
            search={createSearch(network, query)}
            selectedId={selectedId}
          />
        )}
      </main>
    </ToggleHost.Provider>
  );
}

function SearchBox({ onSearch }: { onSearch: (query: string) => void }) {
  const input = useRef<HTMLInputElement>(null);
  useEffect(() => {
    const focusOnSlash = (event: KeyboardEvent): void => {
      if (event.key !== '/' || document.activeElement === input.current) return;
      input.current?.focus();
      event.preventDefault();
    };
    document.addEventListener('keydown', focusOnSlash);
    return () => document.removeEventListener('keydown', focusOnSlash);
  }, []);
  return (
    <input
      ref={input}
      type="search"
      aria-label="Search hosts, workloads, addresses and rules"
      placeholder="Search  /"
      autocomplete="off"
      spellcheck={false}
      onInput={({ currentTarget }) => onSearch(currentTarget.value)}
    />
  );
}

function Columns(props: { network: NetworkStatus; search: Search; selectedId: string | null }) {
  const { network, search, selectedId } = props;
  const { hosts, dockerNetworks, routes, flows, groups } = network;
  const isAlone = hosts.length === 1;
  const isLarge = hosts.length > MAX_HOSTS_ON_NETWORK_MAP;
  const selected = hosts.find((host) => hostId(host) === selectedId);
  const selectedIndex = selected === undefined ? null : hosts.indexOf(selected);
  const Diagram = isLarge ? RttMatrix : NetworkMap;
  return (
    <div class={`columns${isAlone ? ' alone' : ''}${isLarge ? ' large' : ''}`}>
      <div class="side">
        <Card title={isLarge ? 'Round-trip times' : 'Map'}>
          <Diagram
            network={network}
            matchingHosts={search.matchingHosts}
            selectedHost={selectedIndex}
          />
        </Card>
        {selected && <HostDetails network={network} host={selected} />}
      </div>
      <div class="lists">
        <AddHost isOpen={isAlone} />
        {!isAlone && <HostTable network={network} search={search} />}
        {dockerNetworks.length > 0 && <DockerNetworkTable network={network} search={search} />}
        <WorkloadTable network={network} search={search} />
        <AccessCard network={network} search={search} />
        {routes.length > 0 && <RouteTable network={network} search={search} />}
        {flows !== null && <FlowTable network={network} search={search} />}
        {groups.length > 0 && <MulticastTable network={network} search={search} />}
        <DropTable network={network} />
      </div>
      <EventTable network={network} search={search} />
    </div>
  );
}

const AddHost = ({ isOpen }: { isOpen: boolean }) => (
  <details id="add" open={isOpen}>
    <summary>
      <h2>Add a host</h2>
    </summary>
    <ol>
      <li>
        On this host, as root, run <Command text="weave join-token" />. It prints a{' '}
        <code>weave join</code> command that one host can use within an hour.
      </li>
      <li>Install Weave Net on the new host, and run that command on it as root.</li>
    </ol>
    <p class="note">
      The new host connects within seconds and appears here. The command contains a secret, so this
      page can't show it.
    </p>
  </details>
);

render(<App />, document.getElementById('app') as HTMLElement);
