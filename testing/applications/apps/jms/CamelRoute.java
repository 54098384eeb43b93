import jakarta.jms.Connection;
import jakarta.jms.JMSException;
import jakarta.jms.Session;
import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;
import org.apache.camel.Exchange;
import org.apache.camel.builder.RouteBuilder;
import org.apache.camel.component.jms.JmsComponent;
import org.apache.camel.component.jms.JmsMessage;
import org.apache.camel.component.sjms.SjmsComponent;
import org.apache.camel.component.sjms.SjmsMessage;
import org.apache.camel.impl.DefaultCamelContext;
import org.springframework.jms.connection.DelegatingConnectionFactory;
import org.springframework.jms.support.JmsUtils;

/** A Camel route that reads from camel-jms or camel-sjms. */
final class CamelRoute extends JmsApplication {
    private static final int SHUTDOWN_SECONDS = 600;

    private final boolean isSjms = instance.is("framework", "camel-sjms");

    CamelRoute(Instance instance) throws ReflectiveOperationException {
        super(instance);
    }

    @Override
    public void consume() throws Exception {
        try (var connections = new TrackingFactory(); var context = new DefaultCamelContext()) {
            // camel-sjms goes on consuming while it stops. After the default 45 s, Camel fails each further
            // message, and the component still acknowledges it.
            context.getShutdownStrategy().setTimeout(SHUTDOWN_SECONDS);

            if (isSjms) {
                var component = new SjmsComponent();
                component.setConnectionFactory(connections);
                // The application restarts the route, because the component's recovery is unreliable: after two
                // exceptions it can reconnect without consumers, and it reconnects even when it has been stopped.
                component.setExceptionListener(this::onError);
                context.addComponent("broker", component);
            } else {
                var component = JmsComponent.jmsComponent(factory);
                // Local transactions of the listener's session, as Camel's manual configures them.
                component.setLazyCreateTransactionManager(false);
                // See SpringJms, whose container this component uses.
                component.setAcceptMessagesWhileStopping(acknowledgesAutomatically());
                component.setExceptionListener(instance::report);
                context.addComponent("broker", component);
            }

            RouteBuilder.addRoutes(context, routes -> routes.from(endpoint()).process(this::process));
            context.start();
            instance.ready();
            awaitEnd();
        }
    }

    private String endpoint() {
        var sources = instance.list("sources");
        String uri = (instance.flag("topic") ? "broker:topic:" : "broker:queue:") + sources.get(0);
        uri += "?concurrentConsumers=" + sources.size();
        uri += "&recoveryInterval=" + (isSjms ? Integer.MAX_VALUE : Instance.RETRY_MS);

        if (instance.flag("topic")) {
            uri += "&clientId=" + instance.text("client_id") + "&durableSubscriptionName=" + sources.get(0);
        }

        String option = isSjms ? "&acknowledgementMode=" : "&acknowledgementModeName=";
        return uri + switch (mode) {
            case Session.SESSION_TRANSACTED -> "&transacted=true";
            case Session.CLIENT_ACKNOWLEDGE -> option + "CLIENT_ACKNOWLEDGE";
            case Session.DUPS_OK_ACKNOWLEDGE -> option + "DUPS_OK_ACKNOWLEDGE";
            default -> "";
        };
    }

    private void process(Exchange exchange) throws JMSException {
        if (exchange.getIn() instanceof SjmsMessage message) {
            handle(message.getJmsMessage(), message.getJmsSession());
        } else {
            var message = (JmsMessage) exchange.getIn();
            handle(message.getJmsMessage(), message.getJmsSession());
        }
    }

    /** Closes what camel-sjms 3 leaves open, as the exit of a real application does. All runs share this JVM. */
    private final class TrackingFactory extends DelegatingConnectionFactory implements AutoCloseable {
        private final Queue<Connection> connections = new ConcurrentLinkedQueue<>();

        TrackingFactory() {
            setTargetConnectionFactory(factory);
        }

        @Override
        public Connection createConnection() throws JMSException {
            Connection connection = super.createConnection();
            connections.add(connection);
            return connection;
        }

        @Override
        public void close() {
            connections.forEach(JmsUtils::closeConnection);
        }
    }
}
