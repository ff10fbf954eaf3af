import java.io.PrintStream;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.util.Scanner;

/** Serves a refusing broker's commands. A connection sends one line, `COMMAND QUEUE`, and gets one line back. */
public interface Control {
    Object obey(String command, String queue) throws Exception;

    default void serve(int port) throws Exception {
        try (var server = new ServerSocket(port, 50, InetAddress.getLoopbackAddress())) {
            System.out.println("REFUSING BROKER READY");
            while (true) {
                try (var client = server.accept()) {
                    var input = new Scanner(client.getInputStream());
                    new PrintStream(client.getOutputStream(), true).println(obey(input.next(), input.next()));
                } catch (Exception error) {
                    error.printStackTrace();
                }
            }
        }
    }
}
