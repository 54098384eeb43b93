import jakarta.jms.Message;
import org.springframework.jms.listener.DefaultMessageListenerContainer;
import org.springframework.jms.listener.SessionAwareMessageListener;

/** The container behind Spring's {@code @JmsListener}. */
final class SpringJms extends JmsApplication {
    SpringJms(Instance instance) throws ReflectiveOperationException {
        super(instance);
    }

    @Override
    public void consume() {
        var sources = instance.list("sources");
        SessionAwareMessageListener<Message> listener = this::handle;

        var container = new DefaultMessageListenerContainer();
        container.setConnectionFactory(factory);
        container.setDestinationName(sources.get(0));
        container.setConcurrentConsumers(sources.size());
        container.setMessageListener(listener);
        container.setSessionTransacted(isTransacted);
        container.setSessionAcknowledgeMode(mode);
        container.setErrorHandler(instance::report);
        container.setExceptionListener(instance::report);
        container.setRecoveryInterval(Instance.RETRY_MS);
        // Otherwise a stopping container drops a message that its receive has already acknowledged.
        container.setAcceptMessagesWhileStopping(acknowledgesAutomatically());
        if (instance.flag("topic")) {
            container.setClientId(instance.text("client_id"));
            container.setDurableSubscriptionName(sources.get(0));
            container.setSubscriptionDurable(true);
        }

        try {
            container.afterPropertiesSet();
            container.start();
            instance.ready();
            instance.awaitStop();
        } finally {
            container.shutdown();
        }
    }
}
