// Command tailscale-hub stands in for Tailscale's hosted services. It runs their test control
// server on port 80, with peer relays and subnet routes allowed, and
// their production DERP and STUN servers.
//
//	tailscale-hub PUBLIC_ADDRESS
package main

import (
	"context"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"slices"
	"time"

	"tailscale.com/derp/derpserver"
	"tailscale.com/net/stunserver"
	"tailscale.com/tailcfg"
	"tailscale.com/tstest/integration/testcontrol"
	"tailscale.com/types/key"
)

func main() {
	address := os.Args[1]
	go func() { log.Fatal(stunserver.New(context.Background()).ListenAndServe(":3478")) }()

	listener, err := net.Listen("tcp", ":443")
	if err != nil {
		log.Fatal(err)
	}
	mux := http.NewServeMux()
	mux.Handle("/derp", derpserver.Handler(derpserver.New(key.NewNode(), log.Printf)))
	// A client without UDP chooses its DERP server by the latency of this request.
	mux.HandleFunc("/derp/latency-check", derpserver.ProbeHandler)
	derp := httptest.Server{Listener: listener, Config: &http.Server{Handler: mux}}
	derp.StartTLS()

	node := &tailcfg.DERPNode{
		Name: "hub", RegionID: 1, HostName: address, IPv4: address, IPv6: "none", InsecureForTests: true,
	}
	region := &tailcfg.DERPRegion{RegionID: 1, RegionCode: "hub", Nodes: []*tailcfg.DERPNode{node}}
	control := &testcontrol.Server{
		DERPMap:         &tailcfg.DERPMap{Regions: map[tailcfg.DERPRegionID]*tailcfg.DERPRegion{1: region}},
		ExplicitBaseURL: "http://" + address,
		AllOnline:       true,
		PeerRelayGrants: true,
	}
	go approveRoutes(control)
	log.Fatal(http.ListenAndServe(":80", control))
}

// approveRoutes approves every advertised subnet route, as an operator would in the admin console.
func approveRoutes(control *testcontrol.Server) {
	approved := map[key.NodePublic][]netip.Prefix{}
	for range time.Tick(500 * time.Millisecond) {
		for _, node := range control.AllNodes() {
			if !node.Hostinfo.Valid() {
				continue
			}
			routes := node.Hostinfo.RoutableIPs().AsSlice()
			if slices.Equal(routes, approved[node.Key]) {
				continue
			}
			approved[node.Key] = routes
			control.SetSubnetRoutes(node.Key, routes)
			// This sends the change to the other nodes.
			for _, other := range control.AllNodes() {
				control.UpdateNode(other)
			}
		}
	}
}
