import io.nats.client.Connection;
import io.nats.client.Nats;
import io.nats.client.Options;
import io.nats.client.PullSubscribeOptions;
import io.nats.client.api.StreamConfiguration;
import java.time.Duration;
import java.util.concurrent.TimeUnit;
import java.util.logging.Level;
import java.util.logging.Logger;

/** A client with jnats. */
public class Client {
    static void act(String url, String credentials, String action, String name) throws Exception {
        Options options = Options.builder().server(url).authHandler(Nats.credentials(credentials)).build();
        try (Connection connection = Nats.connect(options)) {
            switch (action) {
                case "request" -> connection.request(name, "order".getBytes()).get(1, TimeUnit.SECONDS);
                case "large" -> connection.publish(name, new byte[2 << 20]);
                case "store" -> connection.jetStream().publish(name, new byte[100]);
                case "stream" -> connection.jetStreamManagement().getStreamInfo(name);
                case "create" -> connection.jetStreamManagement()
                    .addStream(StreamConfiguration.builder().name(name).subjects("more.>").build());
                case "fetch" -> connection.jetStream()
                    .subscribe(null, PullSubscribeOptions.bind("ORDERS", name)).fetch(20, Duration.ofSeconds(1));
                case "bucket" -> connection.keyValue(name).getStatus();
                // the library returns null for a missing key, and throws only for the message of its stream
                case "key" -> connection.jetStreamManagement().getLastMessage("KV_jobs", "$KV.jobs." + name);
                default -> throw new IllegalArgumentException(action);
            }
        }
    }

    public static void main(String[] arguments) throws Exception {
        try {
            act(arguments[0], arguments[1], arguments[3], arguments[4]);
        } catch (Exception error) {
            if (arguments[2].equals("uncaught")) {
                throw error;
            }
            Exception wrapped = new IllegalStateException("cannot process the order", error);
            Logger.getLogger("shop").log(Level.SEVERE, "the job failed", wrapped);
        }
    }
}
