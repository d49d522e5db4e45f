// Connects as a program on lndclient does, with the default checks of the version and the build tags, and with every wait.
// Its arguments are the address, the certificate and the macaroon. It is built with Aperture's dependencies.
package main

import (
	"context"
	"fmt"
	"log"
	"os"

	"github.com/lightninglabs/lndclient"
)

func main() {
	lnd, err := lndclient.NewLndServices(&lndclient.LndServicesConfig{
		LndAddress:              os.Args[1],
		Network:                 lndclient.NetworkRegtest,
		TLSPath:                 os.Args[2],
		CustomMacaroonPath:      os.Args[3],
		CallerCtx:               context.Background(),
		BlockUntilUnlocked:      true,
		BlockUntilChainSynced:   true,
		BlockUntilChainNotifier: true,
	})
	if err != nil {
		log.Fatal(err)
	}
	defer lnd.Close()
	fmt.Println(lndclient.VersionString(lnd.Version))
}
