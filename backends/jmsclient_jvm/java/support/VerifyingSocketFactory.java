package jmsclient;

import java.io.IOException;
import java.net.InetAddress;
import java.net.Socket;
import java.util.Arrays;
import javax.net.ssl.SSLParameters;
import javax.net.ssl.SSLSocket;
import javax.net.ssl.SSLSocketFactory;

/** Creates TLS sockets that check the server's host name, which Java does only on request. Run `make support-jar` after a change. */
public final class VerifyingSocketFactory extends SSLSocketFactory {
    private final SSLSocketFactory sockets;
    private final String[] hosts;

    /** `hosts` are the names and addresses that the user gave, or none if they are unknown. */
    public VerifyingSocketFactory(SSLSocketFactory sockets, String[] hosts) {
        this.sockets = sockets;
        this.hosts = hosts;
    }

    private static Socket verifying(Socket socket) {
        SSLParameters parameters = ((SSLSocket) socket).getSSLParameters();
        parameters.setEndpointIdentificationAlgorithm("HTTPS");
        ((SSLSocket) socket).setSSLParameters(parameters);
        return socket;
    }

    @Override
    public Socket createSocket() throws IOException {
        return verifying(sockets.createSocket());
    }

    @Override
    public Socket createSocket(Socket plain, String host, int port, boolean autoClose) throws IOException {
        // For an IP address, IBM's client passes the result of a reverse lookup, which the owner of that address controls.
        boolean isGiven = hosts.length == 0 || Arrays.stream(hosts).anyMatch(host::equalsIgnoreCase);
        return verifying(sockets.createSocket(plain, isGiven ? host : plain.getInetAddress().getHostAddress(), port, autoClose));
    }

    @Override
    public Socket createSocket(String host, int port) throws IOException {
        return verifying(sockets.createSocket(host, port));
    }

    @Override
    public Socket createSocket(String host, int port, InetAddress localHost, int localPort) throws IOException {
        return verifying(sockets.createSocket(host, port, localHost, localPort));
    }

    @Override
    public Socket createSocket(InetAddress host, int port) throws IOException {
        return verifying(sockets.createSocket(host, port));
    }

    @Override
    public Socket createSocket(InetAddress host, int port, InetAddress localHost, int localPort) throws IOException {
        return verifying(sockets.createSocket(host, port, localHost, localPort));
    }

    @Override
    public String[] getDefaultCipherSuites() {
        return sockets.getDefaultCipherSuites();
    }

    @Override
    public String[] getSupportedCipherSuites() {
        return sockets.getSupportedCipherSuites();
    }
}
